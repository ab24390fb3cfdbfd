package path

import (
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
)

// inPair runs f with a gateway, its peer, and a function that counts the gateway's probes during another function.
// A third gateway is the reflector.
func inPair(t *testing.T, f func(n *network, a, b *host, probesDuring func(func()) int)) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b, reflector := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "192.0.2.2:51820"), n.add(3, Config{}, "192.0.2.3:51820")
		sent := 0 // guarded by n.mu
		n.sends = func(from *host, to trust.GatewayID, _ string) {
			if from == a && to == b.id {
				sent++
			}
		}
		count := func() int {
			n.mu.Lock()
			defer n.mu.Unlock()
			return sent
		}
		n.run(a, b, reflector)
		a.knows(reflector)
		pass(time.Second)
		a.knows(b)
		pass(10 * time.Second)
		f(n, a, b, func(during func()) int {
			before := count()
			during()
			return count() - before
		})
	})
}

func TestPeerThatAnswersLateStaysUpAndGetsFewerProbes(t *testing.T) {
	inPair(t, func(n *network, a, b *host, probesDuring func(func()) int) {
		const seconds = 20
		withTraffic := func(rtt func(second time.Duration) time.Duration) func() {
			return func() {
				for second := range time.Duration(seconds) {
					n.setDelay("192.0.2.2", rtt(second)/2)
					a.prober.Used(b.id)
					a.prober.Active(b.id, lightRate)
					pass(time.Second)
				}
			}
		}
		calm := probesDuring(withTraffic(func(time.Duration) time.Duration { return 10 * time.Millisecond }))
		withTraffic(func(second time.Duration) time.Duration { return second * 300 * time.Millisecond })()
		slow := probesDuring(withTraffic(func(time.Duration) time.Duration { return lossTimeout + time.Second }))
		if slow > calm/2 {
			t.Errorf("the slow peer gets %d probes, and got %d before", slow, calm)
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		if slices.ContainsFunc(a.changes, func(c change) bool { return !c.path.Alive }) {
			t.Error("the slow peer was reported down")
		}
	})
}

func TestFailureAfterAStallIsFoundInTime(t *testing.T) {
	for stall, limit := range map[time.Duration]time.Duration{2500 * time.Millisecond: 25 * time.Second, 15 * time.Second: 9 * time.Second} {
		inPair(t, func(n *network, a, b *host, _ func(func()) int) {
			a.keepBusy()
			n.stall(stall, func() { a.prober.ProbeCurrent(b.id) })
			if !a.path(b).Alive {
				t.Fatalf("the path is dead after a stall of %v", stall)
			}
			n.setDark("192.0.2.2", true)
			until(t, limit, "its death", func() bool { return !a.path(b).Alive })
		})
	}
}

func TestFailureAfterAStallIsFoundInTimeAtANewAddress(t *testing.T) {
	inPair(t, func(n *network, a, b *host, _ func(func()) int) {
		a.keepBusy()
		n.setDark("192.0.2.2", true)
		until(t, 9*time.Second, "its death", func() bool { return !a.path(b).Alive })
		b.moves("192.0.2.2:51821")
		n.setDark("192.0.2.2", false)
		n.stall(15*time.Second, func() { a.knows(b) })
		if p := a.path(b); !p.Alive || p.Via != via.Named(b.addrs[0]) {
			t.Fatalf("the path is %+v", p)
		}
		n.setDark("192.0.2.2", true)
		until(t, 9*time.Second, "its second death", func() bool { return !a.path(b).Alive })
	})
}

func TestPeerStaysUpWhileTheBacklogOfAFrozenProcessIsRead(t *testing.T) {
	inPair(t, func(n *network, a, b *host, _ func(func()) int) {
		n.stall(2*time.Second, func() {
			a.prober.mu.Lock()
			a.prober.cfg.Control = budget.New()
			a.prober.nextRound = time.Now().Add(-time.Minute) // Virtual time has no late timers.
			a.prober.mu.Unlock()
			a.prober.Moved()
		})
		if slices.ContainsFunc(a.changed(), func(c change) bool { return !c.path.Alive }) {
			t.Error("the peer was reported down")
		}
		n.setDark("192.0.2.2", true)
		a.prober.Moved()
		until(t, 30*time.Second, "its death", func() bool { return !a.path(b).Alive })
	})
}

// stall holds back all probes from the call of begin on, so that they arrive together after d.
func (n *network) stall(d time.Duration, begin func()) {
	for left := d; left >= 0; left -= 100 * time.Millisecond {
		n.mu.Lock()
		n.behind = left
		n.mu.Unlock()
		if left == d {
			begin()
		}
		pass(100 * time.Millisecond)
	}
	pass(100 * time.Millisecond)
}

func TestStalledPeerStaysUpWhileSeveralOthersAreSlow(t *testing.T) {
	t.Parallel()
	for slowPeers, staysUp := range map[int]bool{2: false, 3: true} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			a, stalled := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "192.0.2.2:51820")
			n.run(a)
			a.knows(stalled)
			pass(10 * time.Second)
			for _, h := range n.group(3, slowPeers) {
				n.setDelay(h.addrs[0].Addr().String(), 2*time.Second)
				a.knows(h)
			}
			pass(5 * time.Second)
			n.setDark("192.0.2.2", true)
			a.prober.ProbeCurrent(stalled.id)
			if pass(8 * time.Second); a.path(stalled).Alive != staysUp {
				t.Errorf("with %d slow peers, the stalled peer is up: %t", slowPeers, !staysUp)
			}
			until(t, 30*time.Second, "its death", func() bool { return !a.path(stalled).Alive })
		})
	}
}

func TestPeerThatAnswersLateIsNotTakenForAFirewall(t *testing.T) {
	inPair(t, func(n *network, a, b *host, _ func(func()) int) {
		a.prober.mu.Lock()
		a.prober.cfg.SendFramed = func(id trust.GatewayID, to via.Path, challenge [16]byte, _ bool) error {
			return a.SendProbe(id, to, challenge, probeSize)
		}
		a.prober.mu.Unlock()
		n.setDelay("192.0.2.2", lossTimeout)
		pass(time.Minute)
		if !a.path(b).Slow {
			t.Error("the peer does not count as slow")
		}
		a.prober.Suspect(b.id)
		pass(5 * time.Minute)
		if blocked := a.prober.Counters().Blocked; blocked > 0 || !a.path(b).Alive {
			t.Errorf("the path was blocked %d times, and is %+v", blocked, a.path(b))
		}
	})
}

func TestSingleDatagramCausesNoExtraProbes(t *testing.T) {
	inPair(t, func(_ *network, a, b *host, probesDuring func(func()) int) {
		afterReports := func(reports int) int {
			return probesDuring(func() {
				for range reports {
					a.prober.Active(b.id, 100)
				}
				pass(activeFor)
			})
		}
		none, one := afterReports(0), afterReports(1)
		if two := afterReports(2); one > none+1 || two < 2*none {
			t.Errorf("%d probes without traffic, %d after one datagram, and %d after two", none, one, two)
		}
	})
}

// A starting gateway answers its first probes quickly, and then not for seconds.
func TestPeerThatReportsSlackGetsTimeBeforeItsRepliesAreLate(t *testing.T) {
	for slack, staysUp := range map[time.Duration]bool{0: false, 2 * time.Second: true, time.Hour: true} {
		inPair(t, func(n *network, a, b *host, _ func(func()) int) {
			a.mu.Lock()
			a.told = slack
			a.mu.Unlock()
			a.prober.ProbeCurrent(b.id)
			pass(time.Second)
			n.setDark("192.0.2.2", true)
			a.prober.ProbeCurrent(b.id)
			if pass(8 * time.Second); a.path(b).Alive != staysUp || a.path(b).Slow != staysUp {
				t.Errorf("with a slack of %v, the path is %+v", slack, a.path(b))
			}
			until(t, 22*time.Second, "its death", func() bool { return !a.path(b).Alive })
		})
	}
}

func TestSlackCountsOnlyInAReplyOfThePeerAndNotForLong(t *testing.T) {
	inPair(t, func(n *network, a, b *host, _ func(func()) int) {
		n.setDark("192.0.2.2", true)
		a.prober.ProbeCurrent(b.id)
		synctest.Wait()
		a.prober.mu.Lock()
		open := slices.Collect(maps.Keys(a.prober.outstanding))
		a.prober.mu.Unlock()
		a.prober.OnReport(b.id, a.seen()[1].challenge, NoDefect, time.Second) // a replay
		for _, challenge := range open {
			a.prober.OnReport(gatewayID(9), challenge, NoDefect, time.Second)
		}
		if a.path(b).Slow {
			t.Error("a replay or a third gateway has made the peer slow")
		}
		for _, challenge := range open {
			a.prober.OnReport(b.id, challenge, NoDefect, time.Second)
		}
		if !a.path(b).Slow {
			t.Error("the peer's own report does not count")
		}
		n.setDark("192.0.2.2", false)
		if pass(rttPeriod + time.Second); a.path(b).Slow {
			t.Error("the report never ends")
		}
	})
}
