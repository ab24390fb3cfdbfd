package overlay_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

func (w *leafMesh) replicas(ticket overlay.Ticket, n int) (list []*node) {
	for range n {
		list = append(list, w.join(ticket))
	}
	time.Sleep(15 * time.Second)
	return list
}

func (w *leafMesh) client() *node {
	return w.join(w.newTicket(overlay.TicketRequest{Site: fmt.Sprint("client", w.hosts), Leaf: true}))
}

func TestDialsSpreadOverLeavesThatJoinLater(t *testing.T) {
	withLeaves(t, 3, func(t *testing.T, w *leafMesh) {
		w.replicas(w.ticket, 1)
		clients := []*node{w.client(), w.gateways[1]}
		for _, c := range clients {
			c.dial("app")
		}
		w.replicas(w.ticket, 5)
		for _, c := range clients {
			reached := make(map[string]bool)
			for range 150 { // the chance to miss one of six is below 1e-7
				conn := c.dial("app")
				reached[conn.RemoteAddr().String()] = true
				w.must(conn.Close())
			}
			if len(reached) != 6 {
				t.Errorf("%s reached %d of 6 replicas", c.name(), len(reached))
			}
		}
	})
}

func TestFirstDialFindsTheOnlyReplicaThatListens(t *testing.T) {
	for name, leaf := range map[string]bool{"leaves": true, "ephemeral members": false} {
		t.Run(name, func(t *testing.T) {
			withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
				replicas := w.replicas(w.newTicket(overlay.TicketRequest{Site: "api", Uses: 7, Ephemeral: true, Leaf: leaf}), 7)
				for _, r := range replicas[1:] {
					w.must(r.echo.Close())
				}
				for i := range 3 {
					w.join(w.newTicket(overlay.TicketRequest{Site: fmt.Sprint("job", i), Ephemeral: true, Leaf: leaf})).dial("api")
				}
				w.gateways[1].dial("api")
				w.must(replicas[0].echo.Close())
				if _, err := w.gateways[1].try("api", time.Minute); err == nil || !strings.Contains(err.Error(), "refused") {
					t.Errorf("without a listener: %v", err)
				}
			})
		})
	}
}

func TestConnectedUDPSocketKeepsItsSession(t *testing.T) {
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		a, b := w.pair()
		server, err := b.ListenPacket("udp", ":7")
		w.must(err)
		c, err := a.DialContext(t.Context(), "udp", net.JoinHostPort(b.name(), "7"))
		w.must(err)
		time.Sleep(5 * time.Minute)
		_, err = c.Write([]byte{1})
		w.must(errors.Join(err, server.SetReadDeadline(time.Now().Add(time.Second))))
		_, _, err = server.ReadFrom(make([]byte, 1))
		w.must(err)
	})
}

func TestNewLeafAttachesAlthoughMostGatewaysAreDown(t *testing.T) {
	withLeaves(t, 9, func(_ *testing.T, w *leafMesh) {
		for _, g := range w.gateways[1:] {
			g.crash()
		}
		for range 4 {
			a := w.join(w.ticket)
			w.within(4*time.Second, "the leaf has a home gateway", func() bool { return len(a.Self().Homes) > 0 })
		}
	})
}

func TestLeafWithoutAGatewayDoesNotSayThatANameIsUnknown(t *testing.T) {
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		a, b := w.pair()
		w.network.Partition([]netip.Addr{a.host.Addr()})
		if _, err := a.try(b.name(), time.Minute); !errors.Is(err, overlay.ErrNoPath) {
			t.Errorf("got %v", err)
		}
	})
}

func TestDialEndsWhenItsGatewayStopsAnswering(t *testing.T) {
	withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
		w.gateways[1].crash()
		began := time.Now()
		if _, err := w.gateways[0].try("site1", time.Hour); !errors.Is(err, overlay.ErrNoPath) || time.Since(began) > 11*time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestIssuerKnowsLeavesWithoutASession(t *testing.T) {
	withLeaves(t, 6, func(t *testing.T, w *leafMesh) {
		issuer, leaf := w.gateways[0], w.replicas(w.ticket, 1)[0]
		for strings.Contains(fmt.Sprint(issuer.peers()), "app") {
			w.must(leaf.Close())
			leaf = w.replicas(w.ticket, 1)[0]
		}
		if err := issuer.Trust().SetPolicy("allow from any to any\ntest deny from site:app to site:site1 tcp 80"); err == nil {
			t.Error("a policy is signed although its test fails")
		}
		w.must(issuer.Trust().SetPolicy("deny from site:site1 to site:app"))
		for from, want := range map[string]bool{"10.1.0.1": false, "10.2.0.1": true} {
			v, err := issuer.Trust().Judge(t.Context(), overlay.Flow{From: netip.MustParseAddr(from), To: leaf.Self().Address, Protocol: "tcp", Port: 7})
			if err != nil || v.Allow != want {
				t.Errorf("from %s: %+v, %v", from, v, err)
			}
		}
		if r, err := w.issuer().Remove("app"); err != nil || len(r.Tickets) != 1 || r.Tickets[0].Members != 1 {
			t.Errorf("removal: %+v, %v; want a ticket with one member", r, err)
		}
	})
}
