//go:build integration

package meshlab_test

import (
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/internal/testwait"
)

// BenchmarkDNSRate sends 2,000 queries a second for 10 s, each for another name and each only once:
//
//	pc .5 ─ lima ─ 100 ms RTT ─ zurich ─ nas .5, the DNS server of corp.example
func BenchmarkDNSRate(b *testing.B) {
	const perSecond, queries, rtt, patience = 2000, 20_000, 100 * time.Millisecond, 5 * time.Second
	must := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	lab := newLab(b, lanTopology(
		lanSite{host: "nas", lan: "192.168.10", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.20", gateways: []string{"lima"}},
	))
	lab.RunArgs = nil
	world, ctx := lab.World(), b.Context()
	must(world.Host("lima").SetLink(ctx, "wan0", netlab.Link{Delay: rtt / 2}, netlab.Link{Delay: rtt / 2}))
	server, err := world.Host("nas").ListenPacket(ctx, "udp", ":53")
	must(err)
	defer server.Close()
	must(server.(*net.UDPConn).SetReadBuffer(4 << 20))
	go func() { // ends with the socket
		_ = dns.ActivateAndServe(nil, server, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			reply := new(dns.Msg).SetReply(query)
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: query.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 300}, A: net.IP{192, 168, 10, 5}}}
			_ = w.WriteMsg(reply)
		}))
	}()
	mustEnrol(b, lab, "zurich", "zurich", "192.168.10.0/24", "dns: {server: 192.168.10.5}\n")
	mustEnrol(b, lab, "lima", "lima", "192.168.20.0/24", "dns: {listen: auto}\n")
	_, err = world.Host("zurich").Run(ctx, meshd, "grants", "add", "zurich", "--domain", "corp.example")
	must(err)
	conn, err := world.Host("pc").Dial(ctx, "udp", "192.168.20.1:53")
	must(err)
	defer conn.Close()
	must(conn.(*net.UDPConn).SetReadBuffer(4 << 20))
	client := &dns.Conn{Conn: conn}
	testwait.Until(b, func() error {
		reply, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion("first.corp.example.", dns.TypeA), client)
		if err == nil && len(reply.Answer) == 0 {
			err = fmt.Errorf("no address: %v", reply)
		}
		return err
	})

	for round := 0; b.Loop(); round++ {
		began := time.Now()
		due := func(id uint16) time.Time { return began.Add(time.Duration(id) * time.Second / perSecond) }
		must(conn.SetDeadline(due(queries).Add(patience)))
		var sender sync.WaitGroup
		sender.Go(func() {
			for id := range uint16(queries) {
				time.Sleep(time.Until(due(id)))
				query := new(dns.Msg).SetQuestion(fmt.Sprintf("host-%d-%d.corp.example.", round, id), dns.TypeA)
				query.Id = id
				if packed, err := query.Pack(); err == nil {
					_, _ = conn.Write(packed) // counts as not answered
				}
			}
		})
		var took []time.Duration // from the time at which a query was due
		for range queries {
			reply, err := client.ReadMsg()
			if err != nil {
				break
			}
			if len(reply.Answer) == 1 {
				took = append(took, time.Since(due(reply.Id)))
			}
		}
		sender.Wait()
		if slices.Sort(took); len(took) == 0 {
			b.Fatal("no query was answered")
		}
		b.ReportMetric(queries, "sent")
		b.ReportMetric(float64(len(took)), "answered")
		b.ReportMetric(took[len(took)/2].Seconds()*1000, "p50-ms")
		b.ReportMetric(took[len(took)*99/100].Seconds()*1000, "p99-ms")
	}
}
