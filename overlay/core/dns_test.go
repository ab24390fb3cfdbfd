package core_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func TestProgramResolvesTheNamesThatASitePublishes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 10 * time.Millisecond}, Seed: 1})
		defer w.stop()
		w.start(1)
		name := "NAS.site0." + w.meshes[1].DNS().Domain() + "."
		for _, addr := range []netip.Addr{netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("10.0.0.6")} {
			if err := w.meshes[0].DNS().Publish(core.Names{Hosts: []core.HostName{{Name: "nas", Addr: addr}}}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second) // virtual
			if got, err := w.meshes[1].Lookup(t.Context(), name); got != addr {
				t.Errorf("got %v, %v; want %v", got, err, addr)
			}
		}
		if _, err := w.meshes[1].Lookup(t.Context(), "x"+name); !errors.Is(err, core.ErrUnknownGateway) {
			t.Errorf("an unknown name: got %v", err)
		}
		if err := w.meshes[0].DNS().Publish(core.Names{Hosts: []core.HostName{{Name: "a b"}}}); err == nil {
			t.Error("an invalid name was published")
		}
	})
}

// The gateways have no DNS server, so each counts the queries that reach it as refused.
func TestLeafSendsQueriesToTheSiteWithTheLongestDomain(t *testing.T) {
	testwait.Slow(t)
	withLeaves(t, 4, func(t *testing.T, w *leafMesh) {
		leaf := w.join(w.ticket)
		time.Sleep(5 * time.Second) // virtual, as below
		domain := "corp.example"
		for _, g := range w.gateways {
			_, err := w.gateways[0].WidenGrant(t.Context(), core.WidenRequest{Gateway: g.name(), Roles: core.Roles{Domains: []string{domain}}})
			w.must(err)
			time.Sleep(10 * time.Second)
			before := g.Status().Counters["api.refused"]
			if _, err := leaf.Lookup(t.Context(), "dc."+domain); !errors.Is(err, core.ErrNoPath) || g.Status().Counters["api.refused"] == before {
				t.Errorf("no query for %s has reached %s: %v", domain, g.name(), err)
			}
			if d, err := leaf.TraceFlow(t.Context(), core.TraceRequest{To: "dc." + domain}); err != nil || len(d.Findings) != 1 ||
				!strings.Contains(d.Findings[0].Cause, "is not configured") {
				t.Errorf("the trace to a name in %s: %+v, %v", domain, d, err)
			}
			domain = "x." + domain
		}
	})
}

// idleListener accepts no connection.
type idleListener struct {
	net.Listener
	closed context.Context
	close  func()
}

func (l idleListener) Accept() (net.Conn, error) { <-l.closed.Done(); return nil, net.ErrClosed }
func (l idleListener) Close() error              { l.close(); return nil }

// The far gateway has no DNS server, so it refuses each query at once. All times are virtual.
func TestQueriesDoNotQueueOnALongPath(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const perSecond, queries, rtt = 2000, 14_000, 100 * time.Millisecond
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: rtt / 2}, Seed: 1})
		defer w.stop()
		w.start(1)
		w.waitUp(time.Minute)
		if _, err := w.meshes[0].WidenGrant(t.Context(),
			core.WidenRequest{Gateway: "gw-site0", Roles: core.Roles{Domains: []string{"corp.example"}}}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute) // the connection between the gateways has closed
		listen := func(addr string) net.PacketConn {
			conn, err := w.network.Host(netip.MustParseAddr(addr)).ListenPacket(t.Context(), 53)
			if err != nil {
				t.Fatal(err)
			}
			return conn
		}
		server, client := listen("10.1.0.1"), listen("10.1.0.9")
		defer client.Close()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go func() { _ = w.meshes[1].DNS().Serve(ctx, server, idleListener{closed: ctx, close: stop}) }()
		began := time.Now()
		due := func(id uint16) time.Time { return began.Add(time.Duration(id) * time.Second / perSecond) }
		go func() {
			for id := range uint16(queries) {
				time.Sleep(time.Until(due(id)))
				query := new(dns.Msg).SetQuestion(fmt.Sprintf("host-%d.corp.example.", id), dns.TypeA)
				query.Id = id
				packed, _ := query.Pack()
				_, _ = client.WriteTo(packed, net.UDPAddrFromAddrPort(netip.MustParseAddrPort("10.1.0.1:53")))
			}
		}()
		_ = client.SetReadDeadline(due(queries).Add(5 * time.Second))
		var slowest time.Duration
		for b, n := make([]byte, 512), 0; n < queries; n++ {
			if _, _, err := client.ReadFrom(b); err != nil {
				t.Fatalf("after %d replies: %v", n, err)
			}
			if id := binary.BigEndian.Uint16(b); id > 2*perSecond { // after the handshake and slow start
				slowest = max(slowest, time.Since(due(id)))
			}
		}
		// The client is a round trip away from its gateway too.
		if arrived := w.meshes[0].Status().Counters["api.refused"]; arrived != queries || slowest > 3*rtt {
			t.Errorf("%d of %d queries have arrived, and the slowest took %v", arrived, queries, slowest)
		}
		t.Log("slowest:", slowest)
	})
}
