package path

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// idlePair returns a gateway that has been idle for minutes, and its only peer.
func idlePair(t *testing.T, cfg Config, traits Traits) (a, b *host) {
	n := newNetwork(t)
	a, b = n.add(1, cfg, "192.0.2.1:51820"), n.add(2, Config{}, "192.0.2.2:51820")
	n.run(a, b)
	a.prober.SetTraits(b.id, traits)
	a.knows(b)
	pass(3 * time.Minute)
	return a, b
}

func probesIn(h *host, d time.Duration) uint64 {
	before := h.prober.Counters().Validated
	pass(d)
	return h.prober.Counters().Validated - before
}

func TestProbeRateOfAnIdlePath(t *testing.T) {
	t.Parallel()
	noNAT := func(netip.AddrPort) bool { return true }
	for name, row := range map[string]struct {
		cfg         Config
		traits      Traits
		watched     bool
		least, most uint64 // in 100 s
	}{
		"behind a NAT":        {least: 99, most: 101},
		"without a NAT":       {cfg: Config{Untranslated: noNAT}, least: 20, most: 23},
		"metered here":        {cfg: Config{Metered: true}, least: 4, most: 5},
		"metered there":       {traits: Traits{Metered: true}, least: 4, most: 5},
		"metered and watched": {traits: Traits{Metered: true}, watched: true, least: 4, most: 5},
	} {
		synctest.Test(t, func(t *testing.T) {
			a, b := idlePair(t, row.cfg, row.traits)
			if row.watched {
				a.prober.Watch([]trust.GatewayID{b.id})
				pass(time.Second)
			}
			if got := probesIn(a, 100*time.Second); got < row.least || got > row.most {
				t.Errorf("%s: %d probes in 100 s, want %d to %d", name, got, row.least, row.most)
			}
		})
	}
}

func TestMeteredPathsKeepNATMappingsOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		var keepalives atomic.Int64
		a := n.add(1, Config{Metered: true, Keepalive: func(via.Path) { keepalives.Add(1) }}, "192.0.2.1:51820")
		others := n.group(2, 3)
		n.run(append(others, a)...)
		for _, o := range others {
			a.knows(o)
		}
		for range 600 {
			pass(time.Second)
			a.prober.mu.Lock()
			for _, pe := range a.prober.peers {
				if silence := time.Since(pe.path.lastSent); silence > maxPathInterval {
					t.Errorf("nothing was sent to %v for %v", pe.path.via, silence)
				}
			}
			a.prober.mu.Unlock()
		}
		if keepalives.Load() == 0 {
			t.Error("probes did the job of keepalives")
		}
	})
}

func TestFirstPacketFindsADeadMeteredPath(t *testing.T) {
	t.Parallel()
	for watched, limit := range map[bool]time.Duration{true: 500 * time.Millisecond, false: 3100 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			a, b := idlePair(t, Config{Metered: true}, Traits{})
			if watched {
				a.prober.Watch([]trust.GatewayID{b.id})
			}
			pass(time.Until(a.path(b).Validated.Add(maxPathInterval + 2*minPathInterval)))
			a.net.setDark("192.0.2.2", true)
			a.prober.Used(b.id)
			start := time.Now()
			until(t, limit, "the failure", func() bool { return !a.path(b).Alive })
			t.Logf("watched %v: found after %v", watched, time.Since(start))
		})
	}
}

func TestWatchedMeteredPathGetsOneProbeForEachPacketAtMost(t *testing.T) {
	t.Parallel()
	for every, want := range map[time.Duration][2]uint64{10 * time.Second: {10, 11}, time.Second: {100, 101}, 50 * time.Millisecond: {400, 450}} {
		synctest.Test(t, func(t *testing.T) {
			a, b := idlePair(t, Config{Metered: true}, Traits{})
			a.prober.Watch([]trust.GatewayID{b.id})
			pass(time.Second)
			got := uint64(0)
			for range 100 * time.Second / every {
				before := a.prober.Counters().Validated
				a.prober.Used(b.id)
				pass(every)
				got += a.prober.Counters().Validated - before
			}
			if got < want[0] || got > want[1] {
				t.Errorf("a packet every %v: %d probes in 100 s, want %d to %d", every, got, want[0], want[1])
			}
			a.net.setDark("192.0.2.2", true)
			a.prober.Used(b.id)
			until(t, 750*time.Millisecond, "the failure", func() bool { return !a.path(b).Alive })
		})
	}
}

func TestPeerThatSeesANATBecomesTheReflector(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		var replies atomic.Int64 // the first comes from a peer that sees no NAT
		a := n.add(1, Config{Untranslated: func(netip.AddrPort) bool { return replies.Add(1) == 1 }}, "192.0.2.1:51820")
		others := n.group(2, 2)
		n.run(append(others, a)...)
		for _, o := range others {
			a.knows(o)
			pass(10 * time.Second)
		}
		if got := probesIn(a, 200*time.Second); got < 200 {
			t.Errorf("%d probes in 200 s, want one a second at least", got)
		}
	})
}

func TestMeteredRelayIsTheLastChoice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, relays := apart(t)
		metered, other := via.Relayed(relays[0].id, b.id).Name(), via.Relayed(relays[1].id, b.id).Name()
		a.prober.SetTraits(relays[0].id, Traits{Metered: true}) // the nearer one
		pass(30 * time.Second)
		if !a.isAt(b, other)() {
			t.Fatalf("path %+v", a.path(b))
		}
		n.setDark("203.0.113.2", true)
		until(t, 2*time.Second, "the metered relay", a.isAt(b, metered))
		pass(time.Hour) // the search for relays has backed off
		n.setDark("203.0.113.2", false)
		until(t, 20*time.Second, "the other relay", a.isAt(b, other))
	})
}

// A firewall may drop only inbound UDP, so that the probes of one end arrive.
func TestSilentDirectPathOfARelayedMeteredPeerIsProbedRarely(t *testing.T) {
	testwait.Slow(t)
	t.Parallel()
	for name, row := range map[string]struct{ answered, oneWay bool }{
		"never answered":          {},
		"never answered, one way": {oneWay: true},
		"answered":                {answered: true},
		"answered, one way":       {answered: true, oneWay: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, a, b, _ := apart(t)
				x, y, probes := a.addrs[0], b.addrs[0], 0
				block := func(blocked bool) (sent int) {
					n.mu.Lock()
					defer n.mu.Unlock()
					n.loses = func(from, to netip.AddrPort) bool {
						if from == x && to == y || from == y && to == x {
							probes++
							return blocked && (to == x || !row.oneWay)
						}
						return false
					}
					sent, probes = probes, 0
					return sent
				}
				if row.answered {
					block(false)
					until(t, time.Minute, "the direct path", func() bool { return a.isAt(b, y)() && b.isAt(a, x)() })
				}
				a.prober.SetTraits(b.id, Traits{Metered: true})
				b.prober.SetTraits(a.id, Traits{Metered: true})
				block(true)
				pass(3 * time.Minute)
				block(true)
				pass(20 * time.Minute)
				got := block(false)
				if t.Logf("%d probes and replies in 20 minutes", got); got > 16 {
					t.Error("want 16 at most")
				}
				pass(15 * time.Second)
				a.prober.Active(b.id, meteredActiveRate)
				until(t, 5*time.Second, "the direct path under traffic", a.isAt(b, y))
			})
		})
	}
}

func TestSilentDirectPathOfAMeteredPeerIsProbedAgainWhenItsRelaysFail(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, _ := apart(t)
		n.mu.Lock()
		separate := n.loses
		n.mu.Unlock()
		lose := func(f func(from, to netip.AddrPort) bool) {
			n.mu.Lock()
			defer n.mu.Unlock()
			n.loses = f
		}
		lose(nil)
		until(t, time.Minute, "the direct path", func() bool { return a.isAt(b, b.addrs[0])() && b.isAt(a, a.addrs[0])() })
		a.prober.SetTraits(b.id, Traits{Metered: true})
		b.prober.SetTraits(a.id, Traits{Metered: true})
		lose(separate)
		pass(meteredRetryInterval + 10*time.Second)
		n.setDark("203.0.113.1", true)
		n.setDark("203.0.113.2", true)
		pass(90 * time.Second)
		lose(nil)
		until(t, maxPathInterval, "the direct path", a.isAt(b, b.addrs[0]))
	})
}

// challengeRecorder keeps the challenge of the last probe.
type challengeRecorder struct{ last [16]byte }

func (r *challengeRecorder) SendProbe(_ trust.GatewayID, _ via.Path, challenge [16]byte, _ int) error {
	r.last = challenge
	return nil
}

func TestMeteredReflectorIsUsedAfterARuleForbadeItsPath(t *testing.T) {
	sender := new(challengeRecorder)
	p := New(Config{Send: sender, Metered: true})
	id := trust.GatewayID{1}
	direct := via.Direct(netip.MustParseAddrPort("192.0.2.1:1"))
	p.SetPeer(id, []Candidate{{direct, Record}})
	p.round()
	p.Reply(direct, id, sender.last, trust.BootID{1}, netip.AddrPort{})
	p.SetRules([]meshtypes.PathRule{{To: Everyone, Use: meshtypes.PathUseRelay}})
	p.Used(id)
	if path, ok := p.peers[id].current(); ok {
		t.Errorf("the peer has the forbidden path %+v", path)
	}
}
