package path

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// throughRelay is what package link and the relay do with a probe: it passes on what is
// for a gateway that it reaches directly.
func (h *host) throughRelay(peer trust.GatewayID, to netip.AddrPort, challenge [16]byte) {
	h.net.mu.Lock()
	var relay, other *host
	for _, g := range h.net.hosts {
		if via.Relayed(g.id, peer).Name() == to {
			relay = g
		}
		if g.id == peer {
			other = g
		}
	}
	h.net.mu.Unlock()
	if relay == nil || other == nil {
		return
	}
	// one leg after the other, as long as both ends reach the relay
	leg := func(from, to *host, f func()) {
		p, ok := from.prober.Path(to.id)
		switch {
		case !ok || !p.Alive || p.Via.IsRelayed():
		case p.Via.IsTLS():
			h.net.stream(from, to, f)
		default:
			h.net.carry(from.addrs[0], p.Via.Name(), probeSize, 0, func(*host) { f() })
		}
	}
	leg(h, relay, func() {
		leg(relay, other, func() {
			other.prober.OnProbe(h.id, h.start())
			other.prober.OnProbeFrom(h.id, via.Relayed(relay.id, h.id))
			leg(other, relay, func() {
				leg(relay, h, func() { h.deliver(reply{from: to, peer: peer, challenge: challenge, boot: other.start()}) })
			})
		})
	})
}

// apart makes two hosts that hear nothing of each other, and two that reach everybody. The
// first relay is the nearer one.
func apart(t *testing.T) (n *network, a, b *host, relays [2]*host) {
	t.Helper()
	n = newNetwork(t)
	a, b = n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "198.51.100.1:51820")
	relays = [2]*host{n.add(3, Config{}, "203.0.113.1:51820"), n.add(4, Config{}, "203.0.113.2:51820")}
	n.setDelay("203.0.113.2", 30*time.Millisecond)
	n.loses = func(from, to netip.AddrPort) bool {
		return from == a.addrs[0] && to == b.addrs[0] || from == b.addrs[0] && to == a.addrs[0]
	}
	all := []*host{a, b, relays[0], relays[1]}
	n.run(all...)
	acquaint(all)
	for _, h := range all {
		for _, r := range relays {
			h.prober.SetRelay(r.id, r != h)
		}
	}
	return n, a, b, relays
}

func (h *host) isAt(other *host, addr netip.AddrPort) func() bool {
	return func() bool {
		p, ok := h.prober.Path(other.id)
		return ok && p.Alive && p.Via.Name() == addr
	}
}

func TestPeerIsReachedThroughTheNearestRelay(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, relays := apart(t)
		until(t, 3*time.Second, "a way through a relay", a.isAt(b, via.Relayed(relays[0].id, b.id).Name()))
		until(t, time.Second, "a way back", b.isAt(a, via.Relayed(relays[0].id, a.id).Name()))
		if p := a.path(b); p.Relay != relays[0].id || p.RTT < 20*time.Millisecond {
			t.Errorf("path %+v", p)
		}
		// The relay dies: the other one carries on within a second.
		for i := range 20 {
			pass(30*time.Second + time.Duration(i)*13*time.Millisecond)
			n.setDark("203.0.113.1", true)
			took := until(t, time.Second, "the other relay", func() bool {
				return a.isAt(b, via.Relayed(relays[1].id, b.id).Name())() && b.isAt(a, via.Relayed(relays[1].id, a.id).Name())()
			})
			t.Logf("after %v", took)
			n.setDark("203.0.113.1", false)
			until(t, 3*time.Minute, "the nearer relay again", func() bool {
				return a.isAt(b, via.Relayed(relays[0].id, b.id).Name())() && b.isAt(a, via.Relayed(relays[0].id, a.id).Name())()
			})
		}
	})
}

func TestDirectWayTakesOver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, _ := apart(t)
		pass(70 * time.Second)
		n.mu.Lock()
		n.loses = nil
		n.mu.Unlock()
		a.prober.ProbeAll(b.id)
		until(t, 5*time.Second, "the direct way", a.isAt(b, b.addrs[0]))
		until(t, 5*time.Second, "the direct way back", b.isAt(a, a.addrs[0]))
		pass(time.Second)
		for _, at := range a.prober.Addresses(b.id) {
			if at.Source == Relayed {
				t.Errorf("a relay is still asked: %+v", at)
			}
		}
		for _, c := range a.changed() {
			if c.peer == b.id && !c.path.Alive {
				t.Errorf("the peer was silent in between: %+v", c)
			}
		}
	})
}

func TestRelaysAreBelievedFromNobodyElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b, r := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "198.51.100.1:51820"), n.add(3, Config{}, "203.0.113.1:51820")
		n.run(a)
		a.knows(r)
		for _, source := range []Source{Validated, Configured, Observed, Record, Local, Probed} {
			a.prober.SetPeer(b.id, []Candidate{{via.Relayed(r.id, b.id), source}})
		}
		pass(time.Minute)
		a.prober.OnProbeFrom(b.id, via.Relayed(r.id, b.id)) // r relays nothing
		pass(time.Minute)
		if got := a.prober.Addresses(b.id); len(got) != 0 {
			t.Errorf("asked at %+v", got)
		}
	})
}

func TestSearchForRelaysOfADeadPeerCalmsDown(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, _ := apart(t)
		n.setDark("198.51.100.1", true)
		count := 0
		n.mu.Lock()
		n.sends = func(from *host, to trust.GatewayID, addr string) {
			if from == a && to == b.id && via.Named(netip.MustParseAddrPort(addr)).IsRelayed() {
				count++
			}
		}
		n.mu.Unlock()
		pass(time.Hour)
		if count < 5 || count > 200 {
			t.Errorf("%d questions through relays in an hour", count)
		}
		n.setDark("198.51.100.1", false)
		until(t, 3*time.Minute, "a way through a relay", func() bool { p, ok := a.prober.Path(b.id); return ok && p.Alive })
	})
}

// A translator gives b another port towards a, which nobody else can name: a learns it from
// the probes of b alone.
func TestDirectWayIsLearntFromAProbe(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, relays := apart(t)
		until(t, 5*time.Second, "ways through a relay", func() bool {
			return a.isAt(b, via.Relayed(relays[0].id, b.id).Name())() && b.isAt(a, via.Relayed(relays[0].id, a.id).Name())()
		})
		pass(time.Minute)
		n.mu.Lock()
		n.loses = nil
		n.mu.Unlock()
		b.moves("198.51.100.1:4000")
		until(t, 20*time.Minute, "the direct way", b.isAt(a, a.addrs[0]))
		until(t, time.Minute, "the direct way back", a.isAt(b, b.addrs[0]))
	})
}

// The peers of a starting mesh learn of a gateway one after the other. Only the peer that stays silent needs a relay.
func TestRelaySearchWaitsWhileAMeshStarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		hosts := n.group(0, 101)
		a, relay, behindNAT, late := hosts[0], hosts[1], hosts[2], hosts[3:]
		searched := make(map[trust.GatewayID]bool)
		n.sends = func(from *host, to trust.GatewayID, addr string) {
			if from == a && addr == via.Relayed(relay.id, to).Name().String() {
				searched[to] = true
			}
		}
		n.run(a, relay)
		relay.knows(a)
		relay.knows(behindNAT)
		behindNAT.knows(relay)
		n.run(behindNAT)
		for _, h := range late {
			n.setDark(h.addrs[0].Addr().String(), true)
			a.knows(h)
		}
		a.knows(relay)
		a.prober.SetRelay(relay.id, true)
		a.prober.SetPeer(behindNAT.id, nil)
		for _, h := range late {
			pass(100 * time.Millisecond)
			n.setDark(h.addrs[0].Addr().String(), false)
			a.prober.OnProbe(h.id, h.start())
		}
		until(t, 10*time.Second, "a relayed path", a.isAt(behindNAT, via.Relayed(relay.id, behindNAT.id).Name()))
		n.mu.Lock()
		defer n.mu.Unlock()
		if len(searched) > 1 {
			t.Errorf("relays were searched for %d peers, want one", len(searched))
		}
	})
}

// All gateways search for a new peer at once, which may be silent only because it is slow.
func TestRelaySearchForANewPeerWidensStepByStep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		hosts := n.group(0, 2+relaysCompared)
		a, silent, relays := hosts[0], hosts[1], hosts[2:]
		tried := make(map[string]bool) // guarded by n.mu
		n.sends = func(from *host, to trust.GatewayID, addr string) {
			if from == a && to == silent.id {
				tried[addr] = true
			}
		}
		n.run(a)
		for _, r := range relays {
			a.knows(r)
			a.prober.SetRelay(r.id, true)
		}
		pass(time.Minute)
		a.prober.SetPeer(silent.id, nil)
		for _, want := range []int{2 * relaysWanted, relaysCompared} {
			pass(5 * time.Second)
			n.mu.Lock()
			if len(tried) != want {
				t.Errorf("%d relays were tried, want %d", len(tried), want)
			}
			n.mu.Unlock()
		}
	})
}
