package path

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func TestBlockedPathIsLeftAndTriedAgainWithBackoff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, relays := apart(t)
		n.mu.Lock()
		n.loses = nil
		n.mu.Unlock()
		direct, relayed := via.Named(b.addrs[0]), via.Relayed(relays[0].id, b.id)
		pass(30 * time.Second)
		for _, hold := range []time.Duration{untestedHoldDown, 2 * untestedHoldDown} {
			a.prober.Block(b.id)
			pass(hold - time.Second)
			if p := a.path(b); p.Via != relayed || p.Avoided != Blocked || p.Leg != direct {
				t.Fatalf("path %+v", p)
			}
			if d, reply := a.prober.Answer(b.id, direct); !reply || d != Blocked {
				t.Errorf("on the blocked path: defect %d, reply %v", d, reply)
			}
			if _, reply := a.prober.Answer(b.id, relayed); !reply {
				t.Error("the path in use is not answered")
			}
			until(t, 10*time.Second, "the direct path", a.isAt(b, b.addrs[0]))
			if d, reply := a.prober.Answer(b.id, direct); !reply || d != NoDefect {
				t.Errorf("defect %d, reply %v", d, reply)
			}
		}
	})
}

func TestReportCountsOnlyWithAnOutstandingChallenge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "198.51.100.1:51820")
		n.run(a)
		a.knows(b)
		pass(10 * time.Second)
		for _, replayed := range a.seen() {
			a.prober.OnReport(b.id, replayed.challenge, Blocked, 0)
		}
		if p := a.path(b); p.Defect != NoDefect {
			t.Errorf("path %+v", p)
		}
	})
}

func TestOutageDuringAComparisonIsNoLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, _ := apart(t)
		n.mu.Lock()
		cut := n.loses
		n.loses = nil
		n.mu.Unlock()
		pass(30 * time.Second)
		a.prober.withLivePath(b.id, func(at *address, now time.Time) {
			at.peer.lastActive = now
			at.peer.beginComparison(now)
		})
		pass(5 * time.Second)
		n.mu.Lock()
		n.loses = cut
		n.mu.Unlock()
		pass(15 * time.Second)
		n.mu.Lock()
		n.loses = nil
		n.mu.Unlock()
		until(t, 10*time.Second, "the direct path", a.isAt(b, b.addrs[0]))
	})
}

func TestLossThatMovesWithTheTrafficIsCongestion(t *testing.T) {
	pe := new(peer)
	left, used := &address{peer: pe, defects: defects{localDefect: Lossy}}, &address{peer: pe}
	pe.path = used
	if !lossFollowsTraffic([]probeSeries{{to: left}, {to: used, lost: 20}}) || lossFollowsTraffic([]probeSeries{{to: left, lost: 20}, {to: used, lost: 20}}) {
		t.Error("want it only if the path that was left has recovered")
	}
}
