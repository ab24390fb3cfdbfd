package autorate

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// seeds is the number of links in a family. make test-long runs all of them, and the runs with -short need few.
func seeds() uint64 {
	if testing.Short() {
		return 2
	}
	return 30
}

func between[T time.Duration | float64](r *rand.Rand, least, most T) T {
	return least + T(r.Float64()*float64(most-least))
}

// varying is a delay that moves to a new value up to spread in each period, at half the speed of the clock, so that
// packets stay in order.
func varying(r *rand.Rand, spread, period time.Duration) func(time.Duration) time.Duration {
	var delay, goal, last, next time.Duration
	return func(now time.Duration) time.Duration {
		if now >= next {
			goal, next = between(r, 0, spread), now+period
		}
		delay += min(max(goal-delay, (last-now)/2), (now-last)/2)
		last = now
		return delay
	}
}

// steps is a delay that is 0 until onset, and then jumps to a new value up to spread in each period.
func steps(r *rand.Rand, spread, period, onset time.Duration) func(time.Duration) time.Duration {
	var delay time.Duration
	return func(now time.Duration) time.Duration {
		if now >= onset {
			delay, onset = between(r, 0, spread), now+period
		}
		return delay
	}
}

// stalls is the delay of a link that sends nothing for up to longest, about once in each period.
func stalls(r *rand.Rand, longest, period time.Duration) func(time.Duration) time.Duration {
	var end, next time.Duration
	return func(now time.Duration) time.Duration {
		if now >= next {
			end, next = now+between(r, 0, longest), now+between(r, period/2, 3*period/2)
		}
		return max(end-now, 0)
	}
}

// fading is a capacity that wanders between half and twice the mean, by up to a fifth twice a second.
func fading(r *rand.Rand, mean float64) func(time.Duration) float64 {
	capacity := mean
	return func(now time.Duration) float64 {
		if now%(500*ms) == 0 {
			capacity = min(max(capacity*math.Exp(between(r, -0.2, 0.2)), mean/2), 2*mean)
		}
		return capacity
	}
}

// families are synthetic links, not recordings. Their delay varies whatever the load.
var families = []struct {
	name string
	link func(r *rand.Rand, p *path)
	// The worst link of the family, when the hosts offer more than its capacity. Without a limit the delay is 250 ms.
	p95    time.Duration
	passed float64
}{
	{"wired", func(*rand.Rand, *path) {}, 15 * ms, 0.93},
	{"30 ms of variation", func(r *rand.Rand, p *path) { p.foreign = varying(r, 30*ms, 200*ms) }, 50 * ms, 0.9},
	{"calm, then steps", func(r *rand.Rand, p *path) {
		p.access = steps(r, 30*ms, 200*ms, between(r, 10*time.Second, 30*time.Second))
	}, 60 * ms, 0.9},
	{"slow variation", func(r *rand.Rand, p *path) { p.foreign = varying(r, 30*ms, between(r, 500*ms, 3*time.Second)) }, 50 * ms, 0.85},
	{"LTE", func(r *rand.Rand, p *path) {
		p.jitter, p.foreign, p.fading = 8*ms, varying(r, between(r, 10*ms, 30*ms), between(r, 50*ms, 500*ms)), fading(r, p.capacity)
	}, 60 * ms, 0.8},
	{"Wi-Fi", func(r *rand.Rand, p *path) {
		p.jitter, p.foreign = between(r, 2*ms, 15*ms), stalls(r, 150*ms, between(r, 500*ms, 5*time.Second))
	}, 60 * ms, 0.9},
	{"frequent stalls", func(r *rand.Rand, p *path) { p.foreign = stalls(r, 200*ms, between(r, 100*ms, 400*ms)) }, 251 * ms, 0.9},
	{"low-orbit satellite", func(r *rand.Rand, p *path) { p.jitter, p.foreign = 10*ms, varying(r, 30*ms, 15*time.Second) }, 50 * ms, 0.8},
	{"route changes", func(r *rand.Rand, p *path) { p.foreign = varying(r, 150*ms, 40*time.Second) }, 15 * ms, 0.9},
	{"cross traffic", func(r *rand.Rand, p *path) {
		rate, period := between(r, 0.1, 0.5)*p.capacity, between(r, 2*time.Second, 10*time.Second)
		p.cross = func(now time.Duration) float64 { return rate * float64(now/period%2) }
	}, 60 * ms, 0.65},
}

// worst runs each link of a family for two minutes. load is the demand as a share of the mean capacity.
func worst(link func(*rand.Rand, *path), load float64) result {
	w := result{passed: 1, least: 1}
	for seed := range seeds() {
		r := rand.New(rand.NewPCG(seed, 0))
		p := path{capacity: 5e6 * math.Pow(20, r.Float64()), rtt: between(r, 10*ms, 80*ms), jitter: ms, uneven: 0.3, random: r}
		p.demand = load * p.capacity
		link(r, &p)
		p.Reset(0, p.rtt)
		got := p.run(2 * time.Minute)
		w.p95, w.passed, w.least = max(w.p95, got.p95), min(w.passed, got.passed), min(w.least, got.least)
	}
	return w
}

func TestLinkWithoutAQueueIsNotLimited(t *testing.T) {
	for _, f := range families {
		got := worst(f.link, 0.4)
		if t.Logf("%s: %.3f passes, %.3f in the worst 15 s", f.name, got.passed, got.least); got.passed < 0.9 {
			t.Errorf("%s: want 0.9 or more", f.name)
		}
	}
}

func TestFullLinkKeepsAShortQueueAndItsRate(t *testing.T) {
	for _, f := range families {
		got := worst(f.link, 3)
		if t.Logf("%s: p95 %v, %.3f passes, %.3f in the worst 15 s", f.name, got.p95.Round(ms), got.passed, got.least); got.p95 > f.p95 || got.passed < f.passed {
			t.Errorf("%s: want at most %v, and %.2f or more", f.name, f.p95, f.passed)
		}
	}
}

// One flow that backs off sends less than the limit and the capacity, so the rate that arrives is no measure of either.
func TestOneFlowKeepsItsRateOnALinkThatVaries(t *testing.T) {
	for _, c := range []struct {
		name          string
		spread, onset time.Duration
		p95           time.Duration
		passed, least float64
	}{
		{"calm", 0, 0, 15 * ms, 0.9, 0.85},
		{"steps", 30 * ms, 0, 60 * ms, 0.9, 0.7},
		{"calm, then steps", 30 * ms, 15 * time.Second, 60 * ms, 0.9, 0.7},
		{"calm, then steps above maxVariation", 60 * ms, 15 * time.Second, 70 * ms, 0.5, 0.15},
	} {
		got := worst(func(r *rand.Rand, p *path) {
			p.capacity, p.rtt, p.jitter = between(r, 5e6, 20e6), between(r, 20*ms, 40*ms), between(r, ms, 4*ms)
			p.demand, p.flow, p.access = 2*p.capacity, &cubic{}, steps(r, c.spread, 200*ms, c.onset)
		}, 0)
		t.Logf("%s: p95 %v, %.3f passes, %.3f in the worst 15 s", c.name, got.p95.Round(ms), got.passed, got.least)
		if got.p95 > c.p95 || got.passed < c.passed || got.least < c.least {
			t.Errorf("%s: want at most %v, %.2f or more, and %.2f or more", c.name, c.p95, c.passed, c.least)
		}
	}
}

func TestFloorYieldsWhenTheCapacityFalls(t *testing.T) {
	for seed := range seeds() {
		r := rand.New(rand.NewPCG(seed, 0))
		p := path{capacity: 20e6, demand: 40e6, rtt: 30 * ms, jitter: ms, flow: &cubic{}, access: steps(r, 30*ms, 200*ms, 0)}
		p.run(30 * time.Second)
		p.capacity *= between(r, 0.2, 0.8)
		p.run(30*time.Second).check(t, "after the fall", certainDelay, 0.85)
	}
}

// The queue of a burst drains by itself in the pause, and is ours nevertheless.
func TestOwnBurstsAreNotTakenForVariation(t *testing.T) {
	p := path{capacity: 20e6, demand: 30e6, rtt: 20 * ms, jitter: ms}
	p.pauses = func(now time.Duration) bool { return now%(200*ms) >= 60*ms }
	p.run(20 * time.Second)
	p.pauses = nil
	p.run(time.Second)
	p.run(5*time.Second).check(t, "after bursts", 15*ms, 0.9)
}

func TestOneSpikeIsNoVariation(t *testing.T) {
	for phase := range 10 {
		p := path{capacity: 50e6, demand: 10e6, rtt: 20 * ms, jitter: ms}
		p.run(time.Second + time.Duration(phase)*50*ms)
		p.foreign = func(time.Duration) time.Duration { return 30 * ms }
		p.run(200 * ms)
		p.foreign = nil
		if p.run(2 * time.Second); p.variation.value > ms {
			t.Errorf("phase %d: variation %v", phase, p.variation.value)
		}
	}
}
