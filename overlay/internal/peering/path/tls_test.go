package path

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// stream calls f after one way of a TLS connection, which passes firewalls.
func (n *network) stream(from, to *host, f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.dark[from.addrs[0].Addr()] && !n.dark[to.addrs[0].Addr()] {
		time.AfterFunc(5*time.Millisecond, f)
	}
}

// overTLS is what package line does with a probe.
func (h *host) overTLS(peer trust.GatewayID, to netip.AddrPort, challenge [16]byte) {
	h.net.mu.Lock()
	var other *host
	for _, g := range h.net.hosts {
		if g.id == peer && via.TLS(g.addrs[0]).Name() == to {
			other = g
		}
	}
	h.net.mu.Unlock()
	if other == nil {
		return
	}
	h.net.stream(h, other, func() {
		other.prober.OnProbe(h.id, h.start())
		other.prober.OnProbeFrom(h.id, via.TLS(h.addrs[0]))
		h.net.stream(other, h, func() { h.deliver(reply{from: to, peer: peer, challenge: challenge, boot: other.start()}) })
	})
}

func TestSiteWithoutUDPUsesTLS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, relays := apart(t)
		n.mu.Lock()
		n.loses = func(from, to netip.AddrPort) bool { return from == a.addrs[0] || to == a.addrs[0] }
		n.mu.Unlock()
		lines := [2]netip.AddrPort{via.TLS(relays[0].addrs[0]).Name(), via.TLS(relays[1].addrs[0]).Name()}
		for _, h := range []*host{a, b} {
			for i, r := range relays {
				h.prober.SetTLSPaths(r.id, []via.Path{via.Named(lines[i])})
			}
		}
		until(t, 10*time.Second, "a way to both relays", func() bool { return a.isAt(relays[0], lines[0])() && a.isAt(relays[1], lines[1])() })
		until(t, 2*time.Second, "a way back", relays[0].isAt(a, via.TLS(a.addrs[0]).Name()))
		reached := func() bool {
			p, ok := a.prober.Path(b.id)
			q, back := b.prober.Path(a.id)
			return ok && back && p.Alive && q.Alive && p.Relay != trust.GatewayID{} && q.Relay != trust.GatewayID{}
		}
		until(t, 5*time.Second, "a way through a relay", reached)
		if a.prober.NeedsTLS() || b.prober.NeedsTLS() {
			t.Error("somebody still looks for TLS")
		}
		for _, r := range relays {
			if p := b.path(r); p.Via.Name() != r.addrs[0] {
				t.Errorf("a site with UDP reaches a relay at %v", p.Via.Name())
			}
		}
		pass(time.Minute)
		n.setDark("203.0.113.1", true)
		pass(time.Second)
		until(t, time.Second, "the other relay", reached)
		n.setDark("203.0.113.1", false)

		n.mu.Lock()
		n.loses = nil
		n.mu.Unlock()
		for _, h := range append(relays[:], b) {
			a.prober.ProbeAll(h.id)
		}
		until(t, 5*time.Minute, "UDP again", func() bool {
			return a.isAt(relays[0], relays[0].addrs[0])() && a.isAt(relays[1], relays[1].addrs[0])() && a.isAt(b, b.addrs[0])()
		})
		pass(time.Minute)
		for _, r := range relays {
			for _, at := range a.prober.Addresses(r.id) {
				if at.Source == OverTLS {
					t.Errorf("TLS is still asked: %+v", at)
				}
			}
		}
	})
}

func TestLinesAreBelievedFromNobodyElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "198.51.100.1:51820")
		n.run(a)
		for _, source := range []Source{Validated, Configured, Observed, Record, Local, Probed, Relayed} {
			a.prober.SetPeer(b.id, []Candidate{{via.TLS(b.addrs[0]), source}})
		}
		pass(time.Minute)
		if got := a.prober.Addresses(b.id); len(got) != 0 {
			t.Errorf("asked at %+v", got)
		}
	})
}
