package path

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A program that starts again may have another port. Nobody is at the old one.
func TestPathFollowsANewStartAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a := n.add(1, Config{}, "192.0.2.1:51820")
		b := n.add(2, Config{}, "198.51.100.1:40000", "198.51.100.2:50000")
		n.run(a)
		a.knows(b, "198.51.100.1:40000")
		pass(time.Minute)
		before := len(a.changed())
		n.setDark("198.51.100.1", true)
		b.restart(trust.BootID{2, 2})
		a.knows(b, "198.51.100.2:50000")
		pass(rivalWait + 100*time.Millisecond)
		if got := a.path(b); got.Via.Name() != b.addrs[1] || !got.Alive {
			t.Errorf("path %+v, want %v", got, b.addrs[1])
		}
		for _, c := range a.changed()[before:] {
			if !c.path.Alive {
				t.Errorf("the peer counted as dead: %+v", c)
			}
		}
	})
}

// keepalived moves the router address back 6 s after each start, so a longer hold-down would cut the site off.
func TestHoldDownAfterRepeatedCrashesDoesNotGrow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a := n.add(1, Config{}, "192.0.2.1:51820")
		b := n.add(2, Config{}, "198.51.100.1:51820")
		n.run(a)
		a.knows(b)
		a.watches(b)
		for crash := range byte(3) {
			pass(30 * time.Second)
			n.setDark("198.51.100.1", true)
			pass(10 * time.Second)
			b.restart(trust.BootID{2, 2 + crash})
			n.setDark("198.51.100.1", false)
			a.prober.ProbeAll(b.id)
			until(t, time.Second, "an answer", func() bool { return a.path(b).Alive })
			if took := until(t, time.Minute, "the end of the hold-down", func() bool { return a.path(b).Steady }); (took - minHoldDown).Abs() > 10*time.Millisecond {
				t.Errorf("crash %d: hold-down of %v, want %v", crash, took, minHoldDown)
			}
		}
	})
}

// One that starts again where it was keeps its path.
func TestPathStaysWhereANewStartAnswers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a := n.add(1, Config{}, "192.0.2.1:51820")
		b := n.add(2, Config{}, "198.51.100.1:51820", "198.51.100.2:51820")
		n.setDelay("198.51.100.1", 10*time.Millisecond)
		n.setDelay("198.51.100.2", 30*time.Millisecond)
		n.run(a)
		a.knows(b)
		pass(time.Minute)
		before := len(a.changed())
		b.restart(trust.BootID{2, 2})
		a.prober.OnProbe(b.id, b.start())
		pass(time.Minute)
		if changes := a.changed()[before:]; len(changes) > 0 {
			t.Errorf("changes %+v, want none", changes)
		}
	})
}

// Two machines with one identity answer by turns, each as if the peer had started again.
// That is no reason to ask ever faster, and when one of them is gone the other is found.
func TestTwoMachinesWithOneIdentityAreAskedAtASteadyPace(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for phase := range 10 {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			a := n.add(1, Config{}, "192.0.2.1:51820")
			original := n.add(2, Config{}, "198.51.100.1:51820")
			clone := n.add(3, Config{}, "203.0.113.1:51820")
			clone.id = original.id
			clone.restart(trust.BootID{3})
			n.run(a, original, clone)
			a.knows(original, "198.51.100.1:51820", "203.0.113.1:51820")
			original.knows(a)
			clone.knows(a)
			pass(time.Minute + time.Duration(phase)*500*time.Millisecond)
			sum := n.arrivals("198.51.100.1", time.Minute).probes + n.arrivals("203.0.113.1", time.Minute).probes
			if sum > 600 {
				t.Errorf("%d probes in a minute to two machines, want at most 5 a second for each", sum)
			}
			if !a.path(original).Duplicate || original.path(a).Duplicate {
				t.Errorf("paths %+v and back %+v, want only the first marked as duplicate", a.path(original), original.path(a))
			}
			n.setDark("203.0.113.1", true)
			pass(1500 * time.Millisecond)
			if got := a.path(original); got.Via.Name() != original.addrs[0] || !got.Alive {
				t.Errorf("path %+v after the clone is gone (phase %d), want %v", got, phase, original.addrs[0])
			}
		})
	}
}

// In a rolling upgrade, a gateway restarts seconds after its peer has.
func TestRestartSoonAfterTheFirstContactIsConfirmedAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a := n.add(1, Config{}, "192.0.2.1:51820")
		b := n.add(2, Config{}, "198.51.100.1:51820")
		n.run(a)
		a.knows(b)
		a.prober.OnProbe(b.id, b.start())
		pass(repeatFor - 500*time.Millisecond)
		b.restart(trust.BootID{2, 2})
		a.prober.OnProbe(b.id, b.start())
		pass(50 * time.Millisecond)
		a.prober.mu.Lock()
		defer a.prober.mu.Unlock()
		if got := a.prober.peers[b.id].boot; got != b.start() {
			t.Errorf("boot ID %v, want %v", got, b.start())
		}
	})
}
