package path

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// inLargeMesh lets a guard b.
func inLargeMesh(t *testing.T, f func(t *testing.T, n *network, a, b *host)) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b, lookout := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "192.0.2.2:51820"), n.add(3, Config{}, "192.0.2.3:51820")
		n.run(a, b, lookout)
		a.strangers(1400)
		pass(3 * time.Minute) // they have had their turns
		a.knows(lookout)
		pass(time.Second)
		a.knows(b)
		a.prober.WatchWhileBusy([]trust.GatewayID{b.id})
		pass(10 * time.Second)
		f(t, n, a, b)
	})
}

func TestGuardedPathIsWatchedWhileInUseAlone(t *testing.T) {
	inLargeMesh(t, func(t *testing.T, n *network, a, b *host) {
		if since := time.Since(a.path(b).Validated); since < 5*time.Second {
			t.Errorf("idle, it was asked %v ago", since)
		}
		a.prober.Used(b.id)
		pass(5 * time.Second)
		n.setDark("192.0.2.2", true)
		until(t, time.Second, "its death", func() bool { return !a.path(b).Alive })
		n.setDark("192.0.2.2", false)
		until(t, 6*time.Second, "its return", func() bool { return a.path(b).Alive })
		if a.path(b).Steady {
			t.Error("it is back without a hold-down")
		}
	})
}

func TestFalseAccusationCostsNoPathThatIsInUse(t *testing.T) {
	inLargeMesh(t, func(t *testing.T, _ *network, a, b *host) {
		a.prober.OnStandbyReport(b.id)
		if p := a.path(b); p.Steady || !p.Alive {
			t.Errorf("idle: %+v", p)
		}
		until(t, minHoldDown+time.Second, "the end of the probation", func() bool { return a.path(b).Steady })
		a.prober.Used(b.id)
		for range 100 {
			a.prober.OnStandbyReport(b.id)
			if pass(100 * time.Millisecond); !a.path(b).Steady {
				t.Fatal("in use, it is not steady")
			}
		}
	})
}

func TestFirstPacketWakesADeadPathThatSleeps(t *testing.T) {
	inLargeMesh(t, func(t *testing.T, n *network, a, b *host) {
		n.setDark("192.0.2.2", true)
		a.prober.ProbeCurrent(b.id)
		until(t, 5*time.Second, "its death", func() bool { return !a.path(b).Alive })
		pass(20 * time.Second)
		n.setDark("192.0.2.2", false)
		a.prober.Used(b.id)
		until(t, time.Second, "its return", func() bool { return a.path(b).Alive })
	})
}

func TestPathThatDiesRightAfterASweepIsAskedAgain(t *testing.T) {
	inLargeMesh(t, func(t *testing.T, n *network, a, b *host) {
		n.setDark("192.0.2.2", true)
		a.prober.ProbeCurrent(b.id)
		pass(minReplyTimeout + burstProbes*burstGap + minReplyTimeout/4) // its last probe is lost, and not missed yet
		n.setDark("192.0.2.2", false)
		a.prober.mu.Lock()
		a.prober.sweep.schedule(trust.GatewayID{}, time.Now())
		a.prober.mu.Unlock()
		a.prober.wakeUp()
		until(t, time.Second, "its death", func() bool { return a.path(b).IdleDown })
		until(t, 2*repeatInterval, "its return", func() bool { return a.path(b).Alive })
	})
}
