package core_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

const leafRTT = 100 * time.Millisecond

// leafMesh is gateways and leaves with DeviceNetstack in virtual time. Each echoes on TCP port 7.
type leafMesh struct {
	t        *testing.T
	network  *overlaytest.Network
	hosts    int
	gateways []*node // of the sites site0, site1 and so on; the first is the issuer
	ticket   core.Ticket
}

// node is one member, across restarts.
type node struct {
	*core.Mesh
	w      *leafMesh
	host   *overlaytest.Host
	store  *core.MemStore
	inside simhook.Inside
	echo   net.Listener
}

func withLeaves(t *testing.T, gateways int, test func(*testing.T, *leafMesh)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(10 * time.Second) }) // virtual; see world.stop
		w := &leafMesh{t: t, network: overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: leafRTT / 2}})}
		w.gateways = []*node{(&node{w: w, host: w.network.Host(w.address()), store: mustInit(t, "site0", "10.0.0.1/32")}).start()}
		for i := 1; i < gateways; i++ {
			w.gateways = append(w.gateways,
				w.join(w.newTicket(core.TicketRequest{Site: fmt.Sprint("site", i), Prefixes: mustPrefixes(t, fmt.Sprintf("10.%d.0.0/24", i))})))
		}
		w.ticket = w.newTicket(core.TicketRequest{Site: "app", Uses: core.UnlimitedUses, Leaf: true,
			Pool: netip.MustParsePrefix("10.200.0.0/16")})
		time.Sleep(5 * time.Second)
		test(t, w)
	})
}

func (w *leafMesh) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *leafMesh) address() netip.Addr { w.hosts++; return underlay(w.hosts) }

func (w *leafMesh) newTicket(req core.TicketRequest) core.Ticket {
	w.t.Helper()
	ticket, err := w.gateways[0].Ticket(req)
	w.must(err)
	return ticket
}

func (w *leafMesh) issuer() *core.Issuer {
	issuer, err := w.gateways[0].Issuer()
	w.must(err)
	return issuer
}

func (w *leafMesh) join(ticket core.Ticket) *node {
	return w.joinAt(w.network.Host(w.address()), ticket)
}

func (w *leafMesh) joinAt(host *overlaytest.Host, ticket core.Ticket) *node {
	w.t.Helper()
	n := &node{w: w, host: host, store: new(core.MemStore)}
	_, err := core.Join(w.t.Context(), n.store, ticket, core.JoinOptions{ListenPacket: host.ListenPacket})
	w.must(err)
	return n.start()
}

// pair returns two leaves that have no home gateway in common, once they are attached.
func (w *leafMesh) pair() (a, b *node) {
	for a = w.join(w.ticket); ; {
		b = w.join(w.ticket)
		time.Sleep(5 * time.Second)
		if len(w.gateways) < 4 || !slices.ContainsFunc(a.Self().Homes, func(home string) bool { return slices.Contains(b.Self().Homes, home) }) {
			return a, b
		}
		w.must(b.Close())
	}
}

func (w *leafMesh) within(limit time.Duration, what string, ok func() bool) {
	w.t.Helper()
	if took, held := advance(limit, ok); !held {
		w.t.Fatalf("not within %v: %s", limit, what)
	} else {
		w.t.Logf("after %v: %s", took, what)
	}
}

func (n *node) start() *node {
	n.w.t.Helper()
	ctx := simhook.NewContext(n.w.t.Context(), &simhook.Hooks{Opened: func(i simhook.Inside) { n.inside = i }})
	m, err := core.Open(ctx, core.Config{Store: n.store, Port: core.DefaultPort, ListenPacket: n.host.ListenPacket, LocalAddrs: n.host.Addrs})
	n.w.must(err)
	n.w.t.Cleanup(func() { _ = m.Close() }) // a revoked member has ended with an error
	l, err := m.Listen("tcp", ":7")
	n.w.must(err)
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() { _, _ = io.Copy(c, c); _ = c.Close() }()
		}
	}()
	n.Mesh, n.echo = m, l
	return n
}

func (n *node) crash() { n.host.Crash(); _ = n.Close() }

func (n *node) name() string { return n.Self().Gateway }

func (n *node) peers() (names []string) {
	for _, p := range n.Status().Peers {
		names = append(names, p.Gateway)
	}
	return names
}

func (n *node) try(host string, limit time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(n.w.t.Context(), limit)
	defer cancel()
	c, err := n.DialContext(ctx, "tcp", net.JoinHostPort(host, "7"))
	if err == nil {
		err = echoByte(c)
	}
	return c, err
}

func (n *node) dial(host string) net.Conn {
	n.w.t.Helper()
	c, err := n.try(host, 20*time.Second)
	if err != nil {
		n.w.t.Fatalf("%s to %s: %v\n%+v", n.name(), host, err, n.Status())
	}
	return c
}

func echoByte(c net.Conn) error {
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	_, err := c.Write([]byte{1})
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	return err
}

// ended reports whether a connection was reset.
func ended(c net.Conn) bool {
	_ = c.SetReadDeadline(time.Now().Add(time.Millisecond))
	_, err := c.Read(make([]byte, 1))
	timeout, ok := errors.AsType[net.Error](err)
	return err != nil && !(ok && timeout.Timeout())
}

func TestLeafHasSessionsOnlyWithItsHomesAndWhatItUses(t *testing.T) {
	testwait.Slow(t)
	withLeaves(t, 6, func(t *testing.T, w *leafMesh) {
		a, b := w.pair()
		homes := slices.Sorted(slices.Values(a.Self().Homes))
		if got := a.peers(); len(homes) != 2 || !slices.Equal(got, homes) || !a.Self().Leaf || !a.Self().Ephemeral {
			t.Fatalf("a new leaf has the peers %v and the homes %v", got, homes)
		}
		for _, g := range w.gateways {
			if got, want := slices.Contains(g.peers(), a.name()), slices.Contains(homes, g.name()); got != want {
				t.Errorf("%s lists the leaf: %v, want %v", g.name(), got, want)
			}
		}

		time.Sleep(5 * time.Second)
		failed := make(map[*node]uint64) // pair may have closed a leaf during an exchange
		for _, g := range w.gateways {
			failed[g] = count(g.Mesh, "entropy.failed")
		}

		timed := func() time.Duration {
			began := time.Now()
			defer a.dial(b.name()).Close()
			return time.Since(began)
		}
		if first, later := timed(), timed(); first-later > 4*leafRTT {
			t.Errorf("the first connection took %v and a later one %v, with round trips of %v", first, later, leafRTT)
		}
		if who, err := b.WhoIs(a.Self().Address); err != nil || who.Gateway != a.name() {
			t.Errorf("the caller is %+v, %v", who, err)
		}
		for i, g := range w.gateways {
			w.must(a.dial(fmt.Sprintf("10.%d.0.1", i)).Close())
			w.must(g.dial(b.Self().Address.String()).Close())
		}
		kept := b.dial("site0")
		w.must(kept.(interface{ SetKeepAlive(bool) error }).SetKeepAlive(false))

		time.Sleep(leaves.IdleAfter + 3*time.Minute) // with a renewal
		if got := a.peers(); !slices.Equal(got, homes) {
			t.Errorf("an idle leaf has the peers %v, want %v", got, homes)
		}
		if !slices.Contains(b.peers(), "gw-site0") || echoByte(kept) != nil {
			t.Errorf("an open connection did not keep its session: %v", b.peers())
		}
		b.dial(a.Self().Overlay.String())
		for _, n := range append(w.gateways, a, b) {
			if s := n.Status(); len(s.Warnings) > 0 || s.Counters["introduction.knocks"] > 0 || s.Counters["entropy.failed"] > failed[n] {
				t.Errorf("%s: %q, %v", n.name(), s.Warnings, s.Counters)
			}
		}
	})
}

func TestDestinationsOfALeafNeedNoSession(t *testing.T) {
	withLeaves(t, 3, func(t *testing.T, w *leafMesh) {
		a := w.join(w.ticket)
		w.join(w.newTicket(core.TicketRequest{Site: "web", Leaf: true}))
		time.Sleep(time.Minute)
		d := a.Destinations()
		if got, want := fmt.Sprint(d.Domains, d.Names, d.Prefixes[:len(d.Prefixes)-1]),
			"[test.internal] [app gw-site0 gw-site1 gw-site2 site0 site1 site2 web] [10.0.0.1/32 10.1.0.0/24 10.2.0.0/24 10.200.0.0/16]"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

func TestFirstDatagramAndSiteNameFindALeaf(t *testing.T) {
	withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
		a, b := w.pair()
		server, err := b.ListenPacket("udp", ":7")
		w.must(err)
		client, err := a.ListenPacket("udp", ":0")
		w.must(err)
		w.within(2*time.Second, "a datagram arrives", func() bool {
			_, _ = client.WriteTo([]byte{1}, net.UDPAddrFromAddrPort(netip.AddrPortFrom(b.Self().Address, 7)))
			_ = server.SetReadDeadline(time.Now().Add(leafRTT))
			_, _, err := server.ReadFrom(make([]byte, 1))
			return err == nil
		})
		w.join(w.newTicket(core.TicketRequest{Site: "job", Ephemeral: true})).dial("app")
		w.join(w.newTicket(core.TicketRequest{Site: "cli", Leaf: true})).dial("app")
		if _, err := a.try("app-99", time.Minute); !errors.Is(err, core.ErrUnknownGateway) {
			t.Errorf("a name that no leaf has: %v", err)
		}
	})
}

func TestLeavesOutlastTheirCertificatesAndLeaveNothingBehind(t *testing.T) {
	testwait.Long(t)
	withLeaves(t, 4, func(t *testing.T, w *leafMesh) {
		a, b := w.pair()
		c := a.dial(b.name())
		time.Sleep(20 * time.Minute)
		w.must(echoByte(c))
		if got := w.issuer().Tickets(); !slices.ContainsFunc(got, func(s core.TicketStatus) bool { return s.Leaf && s.Members == 2 }) {
			t.Errorf("tickets: %+v, want two leaves", got)
		}
		w.must(a.Close())
		w.within(time.Second, "the peer drops a leaf that has stopped", func() bool { return !slices.Contains(b.peers(), a.name()) })
		b.crash()
		time.Sleep(17 * time.Minute)
		for _, g := range w.gateways {
			for _, l := range g.Limits() {
				if strings.HasPrefix(l.Name, "lea") && l.Used > 0 {
					t.Errorf("%s: %+v", g.name(), l)
				}
			}
		}
		if got := w.join(w.ticket).name(); got != "app-1" {
			t.Errorf("the next leaf is %s, want the first name again", got)
		}
	})
}

func TestLeavesReconnectAfterRestarts(t *testing.T) {
	stop, crash := func(n *node) { n.w.must(n.Close()) }, (*node).crash
	for name, restart := range map[string]func(w *leafMesh, caller, callee *node){
		"caller stops":   func(_ *leafMesh, a, _ *node) { stop(a); a.start() },
		"caller crashes": func(_ *leafMesh, a, _ *node) { crash(a); a.start() },
		"callee stops":   func(_ *leafMesh, _, b *node) { stop(b); b.start() },
		"callee crashes": func(_ *leafMesh, _, b *node) { crash(b); b.start() },
	} {
		t.Run(name, func(t *testing.T) {
			withLeaves(t, 4, func(_ *testing.T, w *leafMesh) {
				a, b := w.pair()
				a.dial(b.name())
				time.Sleep(20 * time.Second) // they agree on a preshared key
				restart(w, a, b)
				time.Sleep(leafRTT) // the last record of a leaf that has stopped resets the connections to it
				a.dial(b.name())
				b.dial(a.name())
			})
		})
	}
	for name, end := range map[string]func(*node){"gateways stop": stop, "gateways crash": crash} {
		t.Run(name, func(t *testing.T) {
			withLeaves(t, 4, func(t *testing.T, w *leafMesh) {
				a, b := w.pair()
				idle, open, toGateway := w.join(w.ticket), a.dial(b.name()), a.dial("site1")
				for _, g := range w.gateways {
					end(g)
				}
				time.Sleep(10 * time.Second)
				w.must(echoByte(open))
				for _, g := range w.gateways {
					g.start()
				}
				w.within(time.Minute, "a leaf reaches an idle one", func() bool { _, err := a.try(idle.name(), 5*time.Second); return err == nil })
				w.must(echoByte(open))
				if a.dial("site1"); echoByte(toGateway) == nil {
					t.Error("a connection has outlasted the program at its other end")
				}
				if got := w.join(w.ticket).name(); slices.Contains([]string{a.name(), b.name(), idle.name()}, got) {
					t.Errorf("the restarted issuer gave the name %s to a second leaf", got)
				}
			})
		})
	}
}

func TestLeafMovesToOtherGatewaysWhenItsHomesFail(t *testing.T) {
	testwait.Slow(t)
	withLeaves(t, 6, func(_ *testing.T, w *leafMesh) {
		a, b := w.pair()
		lost := b.Self().Homes
		for _, g := range w.gateways {
			if slices.Contains(lost, g.name()) {
				g.crash()
			}
		}
		w.within(45*time.Second, "the leaf has two other homes", func() bool {
			now := b.Self().Homes
			return len(now) == 2 && !slices.Contains(lost, now[0]) && !slices.Contains(lost, now[1])
		})
		a.dial(b.name())
	})
}

func TestLeavesBehindNATsConnect(t *testing.T) {
	for name, symmetric := range map[string]bool{"hole punching": false, "relay": true} {
		t.Run(name, func(t *testing.T) {
			withLeaves(t, 5, func(t *testing.T, w *leafMesh) {
				hidden := func() *node {
					nat := w.network.NAT(w.address(), overlaytest.NATOptions{Symmetric: symmetric})
					return w.joinAt(nat.Host(netip.AddrFrom4([4]byte{172, 16, byte(w.hosts), 2})), w.ticket)
				}
				a, b := hidden(), hidden()
				time.Sleep(20 * time.Second)
				c := a.dial(b.name())
				time.Sleep(leaves.IdleAfter + time.Minute)
				w.must(echoByte(c))
				if p := peerStatus(a.Mesh, b.name()); p.State != core.PeerUp || p.Relayed != symmetric {
					t.Errorf("path: %+v", p)
				}
			})
		})
	}
}

func TestLeafAttachesToGatewaysBehindNATs(t *testing.T) {
	testwait.Slow(t)
	withLeaves(t, 1, func(_ *testing.T, w *leafMesh) {
		for i := range 4 {
			nat := w.network.NAT(w.address(), overlaytest.NATOptions{})
			w.joinAt(nat.Host(netip.AddrFrom4([4]byte{172, 16, byte(i), 2})),
				w.newTicket(core.TicketRequest{Site: fmt.Sprint("nat", i), Prefixes: mustPrefixes(t, fmt.Sprintf("10.1.%d.1/32", i))}))
		}
		time.Sleep(10 * time.Second)
		a := w.join(w.ticket)
		for i := range 4 {
			a.dial(fmt.Sprint("nat", i))
		}
		w.within(20*time.Second, "the leaf has two homes", func() bool { return len(a.Self().Homes) == 2 })
	})
}

func TestRevokedLeafLosesItsConnectionsWithinFiveSeconds(t *testing.T) {
	for _, what := range []string{"leaf", "site", "ticket"} {
		t.Run(what, func(t *testing.T) {
			withLeaves(t, 4, func(t *testing.T, w *leafMesh) {
				ticket := w.newTicket(core.TicketRequest{Site: "doomed", Uses: 5, Leaf: true})
				a, doomed := w.join(w.ticket), w.join(ticket)
				name := doomed.name()
				time.Sleep(5 * time.Second)
				conns := []net.Conn{a.dial(name), w.gateways[3].dial(name)}
				began := time.Now()
				var err error
				switch what {
				case "leaf":
					_, err = w.issuer().Remove(name)
				case "site":
					var r core.Removal
					if r, err = w.issuer().Remove("doomed"); len(r.Members) > 0 {
						t.Errorf("the leaves of a cancelled ticket use up revocations: %+v", r)
					}
				case "ticket":
					_, err = w.issuer().Cancel(ticket.ID())
				}
				w.must(err)
				w.within(5*time.Second-time.Since(began), "the connections end", func() bool { return ended(conns[0]) && ended(conns[1]) })
				w.within(5*time.Second, "the revoked leaf ends", func() bool {
					select {
					case <-doomed.Done():
						return errors.Is(doomed.Wait(), core.ErrEphemeralEnded)
					default:
						return false
					}
				})
				if _, err := doomed.try(a.name(), 15*time.Second); err == nil {
					t.Error("a revoked leaf connects again")
				}
				if _, err := a.try(name, 15*time.Second); !errors.Is(err, core.ErrUnknownGateway) {
					t.Errorf("a dial to a revoked leaf: %v", err)
				}
			})
		})
	}
}

func TestLeafDropsARevokedGateway(t *testing.T) {
	withLeaves(t, 3, func(_ *testing.T, w *leafMesh) {
		a := w.join(w.ticket)
		c := a.dial("site2")
		time.Sleep(5 * time.Second)
		_, err := w.issuer().Remove("site2")
		w.must(err)
		w.within(4*time.Second, "the connection ends", func() bool { return ended(c) && !slices.Contains(a.Self().Homes, "gw-site2") })
	})
}

func TestLeafEnforcesTheACL(t *testing.T) {
	withLeaves(t, 4, func(t *testing.T, w *leafMesh) {
		a, b := w.pair()
		a.dial(b.name())
		const text = "allow from site:site1 to any\ndeny from any to any"
		w.must(w.gateways[0].Trust().SetPolicy(text))
		w.within(5*time.Second, "the leaves have the ACL", func() bool { return a.Trust().Policy().Text == text && b.Trust().Policy().Text == text })
		late := w.join(w.ticket)
		for _, to := range []*node{late, b, w.gateways[2]} {
			if _, err := a.try(to.name(), 5*time.Second); err == nil {
				t.Errorf("%s accepts a connection that the ACL denies", to.name())
			}
			w.gateways[1].dial(to.name())
		}
	})
}

func TestLeafThatIsCutOffTrustsItsPeersForAStatedTime(t *testing.T) {
	testwait.Slow(t)
	withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
		a, b := w.pair()
		c := a.dial(b.name())
		for _, g := range w.gateways {
			w.network.Cut(a.host.Addr(), g.host.Addr())
			w.network.Cut(g.host.Addr(), a.host.Addr())
		}
		time.Sleep(leaves.StaleAfter - time.Minute)
		w.must(echoByte(c))
		time.Sleep(time.Minute + 2*time.Second)
		if !ended(c) || slices.Contains(a.peers(), b.name()) || !strings.Contains(fmt.Sprint(a.Status().Warnings), "reaches no gateway") {
			t.Fatalf("after %v without a gateway: %+v", leaves.StaleAfter, a.Status())
		}
		if _, err := b.try(a.name(), 15*time.Second); err == nil {
			t.Error("a leaf that is cut off accepts a new session")
		}
		if _, err := a.try(b.name(), 15*time.Second); err == nil || !strings.Contains(err.Error(), "reaches no gateway") {
			t.Errorf("a dial of a leaf that is cut off: %v", err)
		}
		for _, g := range w.gateways {
			w.network.Mend(a.host.Addr(), g.host.Addr())
			w.network.Mend(g.host.Addr(), a.host.Addr())
		}
		w.within(30*time.Second, "the leaf is attached again", func() bool { return len(a.Self().Homes) > 0 })
		a.dial(b.name())
	})
}

func TestLeafTakesNoPartInGossip(t *testing.T) {
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		a, g := w.join(w.ticket), w.gateways[0]
		time.Sleep(5 * time.Second)
		for kind, counter := range map[byte]string{stream.TypeGossip: "leaf.gossip-refused", stream.TypeDirectory: "leaf.directory-refused"} {
			s, err := a.inside.OpenStream(t.Context(), g.inside.ID(), kind)
			w.must(err)
			if b, _ := io.ReadAll(s); len(b) > 0 || count(g.Mesh, counter) != 1 {
				t.Errorf("stream of type %d: %d bytes, and the counters %v", kind, len(b), g.Status().Counters)
			}
			_ = s.Close()
		}
		if a.inside.Summary() != g.inside.Summary() {
			t.Error("the record of a leaf counts in the summary of the gateways")
		}
	})
}

func TestTicketOfLeavesRefusesWhatALeafCannotDo(t *testing.T) {
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		for _, req := range []core.TicketRequest{
			{Site: "x", Leaf: true, Relay: true},
			{Site: "x", Leaf: true, Prefixes: mustPrefixes(t, "10.9.0.0/24")},
			{Site: "x", Leaf: true, SitePrefix: "x-"},
		} {
			if _, err := w.gateways[0].Ticket(req); !errors.Is(err, core.ErrTicketRequest) {
				t.Errorf("%+v: %v", req, err)
			}
		}
		a := w.join(w.ticket)
		w.must(a.Close())
		if _, err := core.Open(t.Context(), core.Config{Store: a.store, Device: core.DeviceTUN}); !errors.Is(err, core.ErrUnsupported) {
			t.Errorf("a leaf with a TUN interface: %v", err)
		}
	})
}
