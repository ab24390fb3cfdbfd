package path

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// split makes a partition: hosts with a number below first do not hear the
// others. 0 ends it.
func (n *network) split(first int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.side = nil
	if first > 0 {
		n.side = func(a netip.Addr) int {
			b := a.As4()
			if int(b[2])<<8|int(b[3]) < first {
				return 0
			}
			return 1
		}
	}
}

// pairs counts the ordered pairs whose path is alive.
func pairs(hosts []*host) (alive int) {
	for _, h := range hosts {
		h.prober.mu.Lock()
		for _, pe := range h.prober.peers {
			if pe.path != nil && pe.path.alive() {
				alive++
			}
		}
		h.prober.mu.Unlock()
	}
	return alive
}

// probes is how many probes all hosts have sent.
func probes(hosts []*host) (sum uint64) {
	for _, h := range hosts {
		c := h.prober.Counters()
		sum += c.Validated + c.Unvalidated
	}
	return sum
}

// heals measures rounds of a partition of n hosts, the first `small` apart from
// the others: how long after its end the first and all pairs are alive, and
// how many probes a host sends a second at the end of the partition.
func heals(t *testing.T, count, small, rounds int, apart time.Duration, loss float64) (first, all []time.Duration, rate float64) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.unrecorded = true
		hosts := n.group(0, count)
		acquaint(hosts)
		n.run(hosts...)
		whole := count * (count - 1)
		parts := whole - 2*small*(count-small)
		until(t, time.Minute, "full mesh", func() bool { return pairs(hosts) == whole })
		if loss > 0 {
			random := rand.New(rand.NewPCG(11, uint64(count)))
			n.mu.Lock()
			n.loses = func(netip.AddrPort, netip.AddrPort) bool { return random.Float64() < loss }
			n.mu.Unlock()
		}
		for round := range rounds {
			pass(time.Minute)
			n.split(small)
			pass(apart - 30*time.Second + time.Duration(round)*1234*time.Millisecond)
			if got := pairs(hosts); got != parts {
				t.Fatalf("round %d: %d pairs alive during the partition, want %d", round, got, parts)
			}
			before := probes(hosts)
			pass(30 * time.Second)
			rate += float64(probes(hosts)-before) / 30 / float64(count*rounds)
			n.split(0)
			healed := time.Now()
			first = append(first, untilPast(t, healed, time.Minute, func() bool { return pairs(hosts) > parts }))
			all = append(all, untilPast(t, healed, time.Minute, func() bool { return pairs(hosts) == whole }))
		}
	})
	slices.Sort(first)
	slices.Sort(all)
	return first, all, rate
}

// untilPast lets time pass until ok holds and returns how long after a moment
// that is.
func untilPast(t *testing.T, since time.Time, limit time.Duration, ok func() bool) time.Duration {
	t.Helper()
	for !ok() {
		if time.Since(since) > limit {
			t.Fatalf("not healed after %v", limit)
		}
		pass(10 * time.Millisecond)
	}
	return time.Since(since)
}

func TestPartitionHealsWithinSecondsAndCostsLittle(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, tt := range []struct {
		count, small int
		rounds       int
		apart        time.Duration
		loss         float64
		sign, heal   time.Duration // the first pair, and from there to all
		rate         float64       // probes of a host a second while apart
	}{
		{2, 1, 20, 10 * time.Minute, 0, 5 * time.Second, time.Second, 0.25},
		{2, 1, 2, 24 * time.Hour, 0, 5 * time.Second, time.Second, 0.25},
		{30, 15, 2, 3 * time.Minute, 0.02, 3 * time.Second, 4 * time.Second, 5.2},
		{30, 1, 2, 3 * time.Minute, 0, 3 * time.Second, 4 * time.Second, 6.5},
		{10, 4, 1, validationLifetime + 15*time.Minute, 0, 3 * time.Second, 4 * time.Second, 2.2},
		{60, 30, 1, 3 * time.Minute, 0, 3 * time.Second, 4 * time.Second, 7},
	} {
		t.Run(fmt.Sprintf("%d of %d for %v", tt.small, tt.count, tt.apart), func(t *testing.T) {
			first, all, rate := heals(t, tt.count, tt.small, tt.rounds, tt.apart, tt.loss)
			t.Logf("first %v, all %v, %.1f probes/s each while apart", first, all, rate)
			for i := range all {
				if first[i] > tt.sign || all[i] > first[i]+tt.heal {
					t.Errorf("first pair alive after %v, all after %v; want %v and %v more", first[i], all[i], tt.sign, tt.heal)
				}
			}
			if most := tt.rate + 1; rate > most { // one to the reflector
				t.Errorf("%.1f probes/s while apart, want at most %.1f", rate, most)
			}
		})
	}
}

// Whoever repeats old probes of a gateway that does not answer makes others
// ask it where it was, and no more than once a second.
func TestReplayedProbesCostOneProbeASecond(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a := n.add(1, Config{}, "192.0.2.1:51820")
		b := n.add(2, Config{}, "198.51.100.1:51820")
		n.run(a)
		a.strangers(200)
		a.knows(b)
		pass(time.Minute)
		n.setDark("198.51.100.1", true)
		pass(10 * time.Minute)
		before := a.prober.Counters()
		for range 1000 {
			a.prober.OnProbe(b.id, b.boot)
			a.prober.OnProbe(gatewayID(9), b.boot) // nobody
			pass(10 * time.Millisecond)
		}
		after := a.prober.Counters()
		if got := after.Validated - before.Validated; got < 9 || got > 14 {
			t.Errorf("%d probes for 1,000 replayed ones in 10 s, want 10", got)
		}
		if got := after.Unvalidated - before.Unvalidated; got > 10 {
			t.Errorf("%d probes to others", got)
		}
		if a.path(b).Alive {
			t.Error("a replayed probe brought a path to life")
		}
	})
}

// keepBusy makes the paths to all present peers count as busy for the rest of the test.
func (h *host) keepBusy() {
	h.prober.mu.Lock()
	defer h.prober.mu.Unlock()
	for _, pe := range h.prober.peers {
		pe.lastUsed = time.Now().AddDate(1, 0, 0)
		pe.confirmedUses = math.MaxUint64 // as if a packet followed each probe
	}
}

// In a mesh of 250 it is up to 25 s until a peer is asked in its turn.
func TestPeerIsAskedBeforeItsTurn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		hosts := n.group(0, 251)
		a, b := hosts[0], hosts[1]
		n.run(a)
		for _, h := range hosts[1:] {
			a.knows(h)
		}
		a.keepBusy()
		for round := range 5 {
			pass(2*time.Minute + time.Duration(round)*3*time.Second)
			n.setDark(b.addrs[0].Addr().String(), true)
			a.prober.ProbeCurrent(b.id)
			until(t, 3500*time.Millisecond, "the path is dead", func() bool { return !a.path(b).Alive })
			before := a.prober.Counters().Validated
			for range 100 {
				a.prober.ProbeCurrent(b.id)           // nothing to find out
				a.prober.ProbeCurrent(gatewayID(999)) // nobody
			}
			pass(10 * time.Millisecond)
			if got := a.prober.Counters().Validated - before; got > 5 {
				t.Errorf("%d probes to gateways that do not answer", got)
			}
			n.setDark(b.addrs[0].Addr().String(), false)
			until(t, 10*time.Second, "the path is alive", func() bool { return a.path(b).Alive })
		}
	})
}

// A gateway that comes and goes makes others ask all that are away once in a
// while only.
func TestComingAndGoingCausesFewSweeps(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		hosts := n.group(0, 31)
		acquaint(hosts)
		n.run(hosts[0])
		pass(time.Minute)
		for _, h := range hosts[2:] {
			n.setDark(h.addrs[0].Addr().String(), true)
		}
		flapper := hosts[1].addrs[0].Addr().String()
		pass(10 * time.Minute)
		count := func(up, down time.Duration) float64 {
			before, start := hosts[0].prober.Counters().Validated, time.Now()
			for range 20 {
				n.setDark(flapper, true)
				pass(down)
				n.setDark(flapper, false)
				hosts[0].prober.ProbeAll(hosts[1].id)
				pass(up)
			}
			return float64(hosts[0].prober.Counters().Validated-before) / time.Since(start).Seconds()
		}
		if got := count(5*time.Second, 10*time.Second); got > 5 {
			t.Errorf("%.1f probes/s while one gateway flaps, want at most 5", got)
		}
		if got := count(5*time.Second, 30*time.Second); got > 9 {
			t.Errorf("%.1f probes/s while one gateway returns twice a minute, want at most 9", got)
		}
	})
}

func TestGatewaysThatRestartedWhileApartMeet(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.unrecorded = true
		hosts := n.group(0, 12)
		n.split(6)
		n.run(hosts...)
		for _, h := range hosts {
			for _, other := range hosts {
				if h != other {
					h.prober.SetPeer(other.id, []Candidate{{via.Named(other.addrs[0]), Validated}}) // before the start
				}
			}
		}
		pass(time.Hour)
		n.split(0)
		whole := len(hosts) * (len(hosts) - 1)
		took := until(t, 5*time.Second, "full mesh", func() bool { return pairs(hosts) == whole })
		t.Logf("all pairs alive after %v", took)
	})
}

// Probes of ordinary paths are bounded for a gateway, not for a pair.
func TestBusyGatewaySendsElevenProbesASecondInLargeMeshes(t *testing.T) {
	t.Parallel()
	for known, want := range map[int]float64{20: 1 + 20/4.75, 50: 1 + 50/4.75, 100: 1 + 10/.95} { // one to the reflector
		t.Run(fmt.Sprint(known), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNetwork(t)
				hosts := n.group(0, known+1)
				n.run(hosts[0])
				for _, h := range hosts[1:] {
					hosts[0].knows(h)
				}
				hosts[0].keepBusy()
				pass(2 * time.Minute)
				before := probes(hosts)
				pass(5 * time.Minute)
				got := float64(probes(hosts)-before) / 300
				if got > 1.1*want || got < 0.9*want {
					t.Errorf("%.1f probes/s at %d peers, want %.1f", got, known, want)
				}
			})
		})
	}
}

// Whoever learns of 200 others at once asks them one after another ever after:
// somebody asks each gateway at any moment, and traffic is even.
func TestProbesAfterAMassStartAreSpreadOverTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		hosts := n.group(0, 201)
		n.run(hosts[0])
		for _, h := range hosts[1:] {
			hosts[0].knows(h)
		}
		hosts[0].keepBusy()
		pass(time.Minute)
		for i := range 20 {
			before := probes(hosts)
			pass(2 * time.Second)
			if got := probes(hosts) - before; got < 8 || got > 40 {
				t.Errorf("%d probes within 2 s after %d s, want about 21", got, 60+2*i)
			}
		}
	})
}

// An address that was granted to somebody since is left in peace after a while.
func TestDeadAddressThatIsGrantedLaterIsNotAskedAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var granted atomic.Bool
		n := newNetwork(t)
		a := n.add(1, Config{Allowed: func(Candidate) bool { return !granted.Load() }}, "192.0.2.1:51820")
		b := n.add(2, Config{}, "198.51.100.1:51820")
		n.run(a)
		a.knows(b)
		pass(time.Minute)
		n.mu.Lock()
		delete(n.hosts, b.addrs[0])
		n.mu.Unlock()
		granted.Store(true)
		if got := n.arrivals("198.51.100.1", validationLifetime-time.Minute).probes; got == 0 {
			t.Error("no probes in the first hour")
		}
		pass(2 * time.Minute)
		if got := n.arrivals("198.51.100.1", 24*time.Hour).probes; got != 0 {
			t.Errorf("%d probes to an address that may not be asked", got)
		}
	})
}

// The tries of one side may all come before the other side knows it, and can
// answer: the other's first probe begins them anew.
func TestWhoWasAskedTooEarlyIsAskedAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a := n.add(1, Config{}, "192.0.2.1:51820")
		b := n.add(2, Config{}, "198.51.100.1:51820")
		n.run(a, b)
		n.setDark("198.51.100.1", true)
		a.knows(b)
		pass(5 * time.Second) // the tries of a but one, 10 s from here
		n.setDark("198.51.100.1", false)
		b.knows(a)
		pass(100 * time.Millisecond)
		if !a.path(b).Alive || !b.path(a).Alive {
			t.Errorf("paths %+v and %+v, want both alive", a.path(b), b.path(a))
		}
	})
}

// Recorded probes of a peer that does not answer make us ask it now and then.
func TestReplayedProbesCostFewTries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a := n.add(1, Config{}, "192.0.2.1:51820")
		b := n.add(2, Config{}, "198.51.100.1:51820")
		n.run(a)
		n.setDark("198.51.100.1", true)
		a.knows(b)
		pass(time.Minute)
		before := a.prober.Counters().Unvalidated
		for range 600 {
			a.prober.OnProbe(b.id, b.boot)
			pass(100 * time.Millisecond)
		}
		if got := a.prober.Counters().Unvalidated - before; got < 10 || got > 60 {
			t.Errorf("%d probes in a minute of replays, want some, and no more than one a second", got)
		}
	})
}
