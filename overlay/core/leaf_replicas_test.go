package core_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func (w *leafMesh) replicas(ticket core.Ticket, n int) (list []*node) {
	for range n {
		list = append(list, w.join(ticket))
	}
	time.Sleep(15 * time.Second)
	return list
}

func (w *leafMesh) client() *node {
	return w.join(w.newTicket(core.TicketRequest{Site: fmt.Sprint("client", w.hosts), Leaf: true}))
}

func TestDialsSpreadOverLeavesThatJoinLater(t *testing.T) {
	testwait.Slow(t)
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
				replicas := w.replicas(w.newTicket(core.TicketRequest{Site: "api", Uses: 7, Ephemeral: true, Leaf: leaf}), 7)
				for _, r := range replicas[1:] {
					w.must(r.echo.Close())
				}
				for i := range 3 {
					w.join(w.newTicket(core.TicketRequest{Site: fmt.Sprint("job", i), Ephemeral: true, Leaf: leaf})).dial("api")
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
	testwait.Slow(t)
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
		if _, err := a.try(b.name(), time.Minute); !errors.Is(err, core.ErrNoPath) {
			t.Errorf("got %v", err)
		}
	})
}

func TestDialEndsWhenItsGatewayStopsAnswering(t *testing.T) {
	withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
		w.gateways[1].crash()
		began := time.Now()
		if _, err := w.gateways[0].try("site1", time.Hour); !errors.Is(err, core.ErrNoPath) || time.Since(began) > 11*time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestIssuerKnowsLeavesWithoutASession(t *testing.T) {
	testwait.Slow(t)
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
			v, err := issuer.Trust().Judge(t.Context(),
				core.Flow{From: netip.MustParseAddr(from), To: leaf.Self().Address, Protocol: "tcp", Port: 7})
			if err != nil || v.Allow != want {
				t.Errorf("from %s: %+v, %v", from, v, err)
			}
		}
		if r, err := w.issuer().Remove("app"); err != nil || len(r.Tickets) != 1 || r.Tickets[0].Members != 1 {
			t.Errorf("removal: %+v, %v; want a ticket with one member", r, err)
		}
	})
}

// serving returns the replica at the other end of a connection.
func serving(replicas []*node, c net.Conn) *node {
	remote := netip.MustParseAddrPort(c.RemoteAddr().String()).Addr()
	return replicas[slices.IndexFunc(replicas, func(n *node) bool { return slices.Contains(n.Addrs(), remote) })]
}

func TestConnectionIsResetOnlyWhileAnotherReplicaAnswers(t *testing.T) {
	for name, leaf := range map[string]bool{"leaves": true, "ephemeral members": false} {
		t.Run(name, func(t *testing.T) {
			withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
				ticket := w.newTicket(core.TicketRequest{Site: "api", Uses: 2, Ephemeral: true, Leaf: leaf})
				first := w.replicas(ticket, 1)[0]
				client := w.client()
				conn := client.dial("api")
				outage := func(n *node) {
					w.network.Partition([]netip.Addr{n.host.Addr()})
					time.Sleep(25 * time.Second)
					w.network.Heal()
					time.Sleep(10 * time.Second)
				}
				outage(first)
				w.must(echoByte(conn))

				client.dial(w.replicas(ticket, 1)[0].name())
				outage(client)
				w.must(echoByte(conn))

				inbound, byMemberName := first.dial(client.name()), w.gateways[0].dial(first.name())
				outage(first)
				if !ended(conn) {
					t.Error("the connection to a replica has outlasted its outage")
				}
				w.must(echoByte(inbound))
				w.must(echoByte(byMemberName))
			})
		})
	}
}

func TestLeafFollowsTheReplicasThatAnswer(t *testing.T) {
	testwait.Slow(t)
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		replicas := w.replicas(w.newTicket(core.TicketRequest{Site: "api", Uses: 6, Ephemeral: true}), 6)
		client := w.client()
		for range len(replicas) - 1 {
			conn := client.dial("api")
			serving(replicas, conn).host.Crash()
			began := time.Now()
			if err := echoByte(conn); !errors.Is(err, syscall.ECONNRESET) || time.Since(began) > 12*time.Second {
				t.Fatalf("after %v: %v, want a reset", time.Since(began), err)
			}
		}
		_, err := w.client().try("api", 5*time.Second)
		w.must(err)
	})
}

func TestLeavesBehindOneNATConnectAtOnceAndIdleCheaply(t *testing.T) {
	testwait.Long(t)
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		const clients = 20
		server := w.replicas(w.newTicket(core.TicketRequest{Site: "api", Ephemeral: true}), 1)[0]
		nat := w.network.NAT(w.address(), overlaytest.NATOptions{})
		var wg sync.WaitGroup
		for i := range clients {
			client := w.joinAt(nat.Host(netip.AddrFrom4([4]byte{172, 20, 0, byte(i + 1)})), w.ticket)
			wg.Go(func() {
				if _, err := client.try("api", 5*time.Second); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		time.Sleep(70 * time.Second) // the preshared keys and the first renewals are not the cost of idling
		before := server.host.Stats()
		time.Sleep(30 * time.Second)
		after := server.host.Stats()
		if got := (after.Bytes - before.Bytes + 28*(after.Packets-before.Packets)) / 30 / clients; got > 90 {
			t.Errorf("the server sends %d B/s for each idle connection, want at most 90", got)
		}
	})
}

func TestLeafDoesNotSayThatANameIsUnknownRightAfterAnOutage(t *testing.T) {
	testwait.Slow(t)
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		a, b := w.pair()
		w.gateways[0].crash()
		time.Sleep(time.Minute)
		w.network.Partition([]netip.Addr{b.host.Addr()})
		w.gateways[0].start()
		w.within(time.Minute, "the leaf has a home gateway", func() bool { return len(a.Self().Homes) > 0 })
		for _, want := range []error{core.ErrNoPath, core.ErrUnknownGateway} {
			if _, err := a.try(b.name(), time.Minute); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
			time.Sleep(time.Minute)
		}
	})
}

func TestLeafIsCalledSoonAfterItsNATHasRestarted(t *testing.T) {
	for _, gateways := range []int{1, 2} {
		t.Run(fmt.Sprint(gateways), func(t *testing.T) {
			withLeaves(t, gateways, func(_ *testing.T, w *leafMesh) {
				nat := w.network.NAT(w.address(), overlaytest.NATOptions{Ports: overlaytest.ChangePorts})
				server := w.joinAt(nat.Host(netip.MustParseAddr("172.20.0.1")), w.ticket)
				client := w.client()
				time.Sleep(85 * time.Second)
				nat.Restart()
				began := time.Now()
				for {
					if _, err := client.try(server.name(), time.Second); err == nil {
						break
					} else if time.Since(began) > 15*time.Second {
						w.t.Fatal(err)
					}
				}
				w.t.Log("answer after", time.Since(began))
			})
		})
	}
}

func TestDialFindsTheSuccessorOfAReplicaThatLeaves(t *testing.T) {
	withLeaves(t, 1, func(_ *testing.T, w *leafMesh) {
		first := w.replicas(w.ticket, 1)[0]
		client := w.client()
		w.must(client.dial("app").Close())
		w.replicas(w.ticket, 1)
		var closing sync.WaitGroup
		defer closing.Wait()
		w.must(first.echo.Close())
		closing.Go(func() { _ = first.Close() })
		_, err := client.try("app", 5*time.Second)
		w.must(err)
	})
}
