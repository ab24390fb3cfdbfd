package path

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// moves gives a host another public address: nobody is at the old one any more.
func (h *host) moves(to string) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	delete(h.net.hosts, h.addrs[0])
	h.addrs = []netip.AddrPort{netip.MustParseAddrPort(to)}
	h.net.hosts[h.addrs[0]] = h
}

// reaches waits until h sends to where other is.
func (h *host) reaches(other *host, limit time.Duration) {
	h.net.t.Helper()
	start := time.Now()
	for p := h.path(other); p.Via.Name() != other.addrs[0] || !p.Alive; p = h.path(other) {
		if time.Since(start) > limit {
			h.net.t.Fatalf("%v after %s moved, %s sends to %v, want %v", time.Since(start), other.id.Short(), h.id.Short(), p.Via.Name(), other.addrs[0])
		}
		pass(10 * time.Millisecond)
	}
}

// Nobody but the probes says that the address has changed, and nothing else is sent.
func TestWholeMeshFollowsAGatewayWhoseAddressChanges(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, count := range []int{2, 30} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			hosts := n.group(1, count)
			acquaint(hosts)
			n.run(hosts...)
			pass(2 * time.Minute)
			var longest time.Duration
			hosts[0].moves("203.0.113.9:51820")
			start := time.Now()
			for _, h := range hosts[1:] {
				h.reaches(hosts[0], 1900*time.Millisecond-time.Since(start))
				longest = time.Since(start)
			}
			t.Logf("%d gateways: %v", count, longest)
			for _, h := range hosts[1:] {
				for _, c := range h.changed() {
					if !c.path.Alive {
						t.Errorf("%s took the other for gone, though it only moved", h.id.Short())
					}
				}
			}
		})
	}
}

// A gateway that has moved may send a record before that record has its new address.
func TestNewCandidatesDoNotInterruptTheCheckOfANewAddress(t *testing.T) {
	inPair(t, func(_ *network, a, b *host, _ func(func()) int) {
		b.knows(a)
		pass(10 * time.Second)
		b.moves("203.0.113.9:51820")
		b.prober.Moved()
		pass(8 * time.Millisecond) // The check is in flight.
		a.knows(b, "192.0.2.2:51820")
		a.reaches(b, 600*time.Millisecond)
	})
}

// A recording of a probe is a valid probe. Sent again from elsewhere it costs two
// probes a second at most, and the path stays where it is, even if the attacker
// passes on the challenge and the answer, and is faster.
func TestReplayedProbeMovesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "198.51.100.1:51820")
		acquaint([]*host{a, b})
		n.setDelay("198.51.100.1", 50*time.Millisecond)
		n.run(a, b)
		pass(time.Minute)
		before, way := len(a.changed()), a.path(b).Via.Name()
		relay := netip.MustParseAddrPort("203.0.113.66:666")
		n.mu.Lock()
		n.hosts[relay] = b // whoever is there passes on all
		n.mu.Unlock()
		for range 1000 {
			a.prober.OnProbeFrom(b.id, via.Named(relay))
			a.prober.OnProbeFrom(b.id, via.Named(netip.MustParseAddrPort("203.0.113.67:1"))) // and a second one
			pass(100 * time.Millisecond)
		}
		if got := a.path(b); got.Via.Name() != way || len(a.changed()) != before {
			t.Errorf("the path is %+v after %d changes, want it where it was: %v", got, len(a.changed())-before, way)
		}
		if got := len(n.received[relay.Addr()]); got > 150 {
			t.Errorf("%d probes to an address in 100 s, want about one a second at most", got)
		}
		if got := len(a.prober.Addresses(b.id)); got > 3 {
			t.Errorf("%d addresses are kept", got)
		}
	})
}

// A member that answers with another address each time makes us ask the others
// once a minute.
func TestLiesAboutOurAddressCostLittle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		hosts := n.group(1, 30)
		acquaint(hosts)
		n.run(hosts[0])
		pass(5 * time.Minute)
		before := hosts[0].prober.Counters().Validated
		pass(10 * time.Minute)
		usual := hosts[0].prober.Counters().Validated - before
		n.mu.Lock()
		n.lies = hosts[1]
		n.mu.Unlock()
		before = hosts[0].prober.Counters().Validated
		pass(10 * time.Minute)
		if got := hosts[0].prober.Counters().Validated - before; got > usual+20*30 {
			t.Errorf("%d probes in ten minutes with a liar, %d without", got, usual)
		}
	})
}
