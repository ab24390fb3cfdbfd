package discovery

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

func TestNameIsResolvedOutsideTheMeshIfTheResolverFails(t *testing.T) {
	inside, outside := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	answers := func(a netip.Addr) lookupFunc {
		return func(context.Context, string) ([]netip.Addr, error) { return []netip.Addr{a}, nil }
	}
	fails := func(err error) lookupFunc {
		return func(context.Context, string) ([]netip.Addr, error) { return nil, err }
	}
	hangs := func(ctx context.Context, _ string) ([]netip.Addr, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	for name, c := range map[string]struct {
		first lookupFunc
		want  []netip.Addr
		after time.Duration
	}{
		"an answer":    {answers(inside), []netip.Addr{inside}, 0},
		"SERVFAIL":     {fails(&net.DNSError{IsTemporary: true}), []netip.Addr{outside}, 0},
		"no answer":    {hangs, []netip.Addr{outside}, resolverHeadStart},
		"no such name": {fails(&net.DNSError{IsNotFound: true}), nil, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			lookup := withFallback(c.first, func(context.Context) []lookupFunc { return []lookupFunc{hangs, answers(outside)} })
			got, err := lookup(t.Context(), "vpn.corp.example")
			if !slices.Equal(got, c.want) || (err != nil) != (c.want == nil) || time.Since(began) != c.after {
				t.Errorf("%s: got %v and %v after %v, want %v after %v", name, got, err, time.Since(began), c.want, c.after)
			}
		})
	}
}

func TestDnsmasqNamesItsUpstreamServers(t *testing.T) {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	server := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		header := dns.RR_Header{Name: "servers.bind.", Rrtype: dns.TypeTXT, Class: dns.ClassCHAOS}
		reply.Answer = []dns.RR{&dns.TXT{Hdr: header, Txt: []string{"198.51.100.53#53 7 0", "2001:db8::1#5353 0 0", "nonsense"}}}
		_ = w.WriteMsg(reply) // the client reports a lost reply
	})}
	go func() { _ = server.ActivateAndServe() }() // ends with conn
	want := []netip.AddrPort{netip.MustParseAddrPort("198.51.100.53:53"), netip.MustParseAddrPort("[2001:db8::1]:5353")}
	if got := dnsmasqServers(t.Context(), netip.MustParseAddrPort(conn.LocalAddr().String())); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
