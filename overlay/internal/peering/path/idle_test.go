package path

import (
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func TestIdlePathRestsAndIsKeptOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		var kept atomic.Int64
		// With this ID, its successor is a stranger.
		a := n.add(1, Config{Self: gatewayID(9), Keepalive: func(via.Path) { kept.Add(1) }}, "192.0.2.1:51820")
		b, lookout := n.add(2, Config{}, "192.0.2.2:51820"), n.add(3, Config{}, "192.0.2.3:51820")
		n.run(a, b, lookout)
		a.strangers(400)
		a.knows(lookout)
		pass(time.Minute)
		a.knows(b)
		pass(time.Minute)
		asked := func(during time.Duration, each func()) (times int64) {
			for last, end := a.path(b).Validated, time.Now().Add(during); time.Now().Before(end); pass(time.Second) {
				a.prober.mu.Lock()
				a.prober.reflector.peer, a.prober.reflector.replies = a.prober.peers[lookout.id], 0 // or b would have its turn
				a.prober.mu.Unlock()
				each()
				if at := a.path(b).Validated; at != last {
					last, times = at, times+1
				}
			}
			return times
		}
		asked(time.Minute, func() {})
		kept.Store(0)
		idle := asked(40*maxPathInterval, func() {})
		if idle > 3 || idle+kept.Load() < 39 {
			t.Errorf("in 40 pauses it was asked %d times, and kept open %d times", idle, kept.Load())
		}
		a.prober.Used(b.id)
		if pass(time.Second); time.Since(a.path(b).Validated) > maxPathInterval+time.Second {
			t.Error("the first packet did not have it asked")
		}
		if busy := asked(10*maxPathInterval, func() { a.prober.Used(b.id) }); busy < 9 {
			t.Errorf("in use it was asked %d times in 10 pauses", busy)
		}
	})
}

// starOf returns a running host with a path to some peers, and all hosts. The peers only answer.
func starOf(t *testing.T, peers int, traits Traits) (*host, []*host) {
	hosts := newNetwork(t).group(0, peers+1)
	centre := hosts[0]
	centre.prober.cfg.Untranslated = func(netip.AddrPort) bool { return true }
	centre.net.run(centre)
	for _, h := range hosts[1:] {
		centre.knows(h)
		centre.prober.SetTraits(h.id, traits)
	}
	pass(5 * time.Minute)
	return centre, hosts
}

func TestIdleGatewaySendsAProbeASecondAtAnySize(t *testing.T) {
	t.Parallel()
	for _, peers := range []int{10, 32, 40, 100} {
		synctest.Test(t, func(t *testing.T) {
			centre, _ := starOf(t, peers, Traits{})
			if rate := float64(probesIn(centre, 10*time.Minute)) / 600; rate < 0.7 || rate > 1.35 { // with the reflector and the successor
				t.Errorf("%.2f probes a second to %d peers", rate, peers)
			}
		})
	}
}

func TestFailureOfTheSuccessorIsFoundWithinSeconds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		centre, hosts := starOf(t, 40, Traits{})
		successor := hosts[1]
		for range 5 {
			centre.net.setDark(successor.addrs[0].Addr().String(), true)
			until(t, 9*time.Second, "its death", func() bool { return !centre.path(successor).Alive })
			centre.net.setDark(successor.addrs[0].Addr().String(), false)
			pass(2 * time.Minute)
		}
	})
}

func TestPeerOfThePreviousReleaseGetsTheProbesThatItExpects(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		centre, hosts := starOf(t, 20, Traits{Previous: true})
		if got := centre.prober.Interval(hosts[1].id); got != minPathInterval {
			t.Errorf("probed every %v, want %v", got, minPathInterval)
		}
	})
}

func TestSinglePacketCostsOneProbe(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const peers = 100
		centre, hosts := starOf(t, peers, Traits{})
		for _, h := range hosts[1:] {
			centre.prober.Used(h.id)
		}
		const reflections = uint64(busyFor / reflectorInterval)
		if got := probesIn(centre, busyFor); got < peers || got > peers+reflections+10 {
			t.Errorf("%d probes, want one for each of %d peers and %d to the reflector", got, peers, reflections)
		}
	})
}

func TestPathWithAnotherWayIsMissedAtOnceWhileInUse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "192.0.2.2:51820")
		n.run(a, b)
		a.knows(b)
		a.prober.SetBackupUplink(b.id, true)
		pass(time.Minute)
		a.prober.Used(b.id)
		n.setDark("192.0.2.2", true)
		until(t, time.Second, "its death", func() bool { return !a.path(b).Alive })
	})
}

// Two relays are nearer to a than a third, and far from b.
func TestRelayIsChosenByTheSumOfItsLegs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "198.51.100.1:51820")
		relays := n.group(3, 3)
		best := relays[2]
		n.setDelay(best.addrs[0].Addr().String(), 30*time.Millisecond)
		for _, r := range relays[:2] {
			n.delay[[2]netip.Addr{r.addrs[0].Addr(), b.addrs[0].Addr()}] = 200 * time.Millisecond
		}
		n.run(append(relays, a, b)...)
		for _, r := range relays {
			r.knows(a)
			r.knows(b)
			a.knows(r)
			b.knows(r)
			a.prober.SetRelay(r.id, true)
		}
		a.prober.SetPeer(b.id, nil)
		until(t, 10*time.Second, "the best relay", a.isAt(b, via.Relayed(best.id, b.id).Name()))
		if pass(time.Minute); len(a.prober.Addresses(b.id)) != relaysWanted {
			t.Errorf("ways that are kept: %+v", a.prober.Addresses(b.id))
		}
	})
}

// Who answers first is the seed, for everybody.
func TestLookoutIsRelieved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		hosts := n.group(1, 3)
		n.run(hosts...)
		acquaint(hosts)
		served, p := make(map[*peer]bool), hosts[0].prober
		for range 3 {
			pass(reflectorReplies * reflectorInterval / 2)
			p.mu.Lock()
			served[p.reflector.peer] = true
			p.mu.Unlock()
		}
		if len(served) != 2 {
			t.Errorf("%d of two peers had their turn", len(served))
		}
	})
}

func TestSuspicionHasTheNeighboursAskedButNotWithoutEnd(t *testing.T) {
	t.Parallel()
	for strangers, want := range map[int][]int{30: {2, 5, 6}, 400: {2, 4, 5, 6}} { // In the small mesh, 4 is probed soon anyway.
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			a := n.add(3, Config{Self: gatewayID(3)}, "192.0.2.3:51820")
			n.run(a)
			a.strangers(strangers)
			pass(time.Minute)
			for _, i := range []int{1, 2, 4, 5, 6, 7} {
				a.knows(n.add(i, Config{}, fmt.Sprintf("192.0.2.%d:51820", i)))
			}
			pass(time.Minute + reflectorInterval/2) // no other probe is under way then
			asked := func() (numbers []int) {       // because of a suspicion about 2
				at := time.Now()
				a.prober.OnSuspicion(gatewayID(2))
				synctest.Wait()
				a.prober.mu.Lock()
				defer a.prober.mu.Unlock()
				for _, probe := range a.prober.sent {
					if probe.sent.Equal(at) {
						numbers = append(numbers, int(probe.peer.id[1]))
					}
				}
				slices.Sort(numbers)
				return numbers
			}
			for _, step := range []struct {
				after time.Duration
				want  []int
			}{{0, want}, {neighbourProbeInterval - time.Second, []int{2}}, {time.Second, want}} {
				pass(step.after)
				if got := asked(); !slices.Equal(got, step.want) {
					t.Errorf("%d strangers, %v later: asked %v, want %v", strangers, step.after, got, step.want)
				}
			}
		})
	}
}
