package router

import (
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
)

// Samples of one second.
var (
	onePassed  = fw.Direction{Offered: 1, Entered: 1, Left: 1, Passed: 1}
	working    = fw.Transit{In: onePassed, Out: onePassed, Requests: 1}
	unanswered = fw.Transit{In: onePassed, Requests: 1}
	blackholed = fw.Transit{In: fw.Direction{Offered: 1}}
	refused    = fw.Transit{In: fw.Direction{Offered: 1, Entered: 1}}
)

// yieldRun feeds a transitState with samples.
type yieldRun struct {
	transitState
	now                               time.Time
	single, old, dropsAll, testPasses bool
	before, standby                   Forwarding // what the other gateway says while this gateway is active, and while it yields
	trials, calls                     int
}

// run repeats a sample, and returns for how many seconds the gateway has yielded.
func (r *yieldRun) run(seconds int, traffic fw.Transit) (yielded int) {
	if r.now.IsZero() {
		r.now = time.Now()
	}
	for range seconds {
		seen, others, was := traffic, r.before, r.yields()
		if was {
			seen, others, yielded = fw.Transit{}, r.standby, yielded+1
		}
		if r.testing && r.testPasses {
			seen.In.Tests, seen.Out.Tests = 1, 1
		}
		r.now = r.now.Add(time.Second)
		r.step(r.now, transitSampled{
			Transit: seen, paired: !r.single,
			dropsAll: func() bool { r.calls++; return r.dropsAll },
			test:     func() bool { r.calls++; return true },
			others:   func() (Forwarding, bool) { r.calls++; return others, !r.old },
		})
		if r.yields() && !was {
			r.trials++
		}
	}
	return yielded
}

func TestOnlyRealTrafficThatTheStandbyForwardsCausesAFailover(t *testing.T) {
	works, fails := Forwarding{Works: true, Sends: true}, Forwarding{Fails: true}
	for name, c := range map[string]struct {
		yieldRun
		traffic       fw.Transit
		trials        int
		yields, warns bool
	}{
		"working":                   {yieldRun: yieldRun{standby: works}, traffic: working},
		"one-way UDP":               {yieldRun: yieldRun{standby: works}, traffic: fw.Transit{In: onePassed}},
		"list of allowed flows":     {yieldRun: yieldRun{standby: works}, traffic: refused},
		"replies via the standby":   {yieldRun: yieldRun{before: Forwarding{Sends: true}, standby: works}, traffic: unanswered},
		"the standby has yielded":   {yieldRun: yieldRun{before: fails}, traffic: unanswered},
		"silent host":               {yieldRun: yieldRun{standby: fails}, traffic: unanswered, trials: 1},
		"silent host, old standby":  {yieldRun: yieldRun{old: true}, traffic: unanswered},
		"silent host, no standby":   {yieldRun: yieldRun{single: true}, traffic: unanswered},
		"no route, no standby":      {yieldRun: yieldRun{single: true}, traffic: fw.Transit{In: blackholed.In, Unreachable: 1}},
		"blackhole, no standby":     {yieldRun: yieldRun{single: true}, traffic: blackholed, warns: true},
		"blackhole at both":         {yieldRun: yieldRun{standby: fails}, traffic: blackholed, trials: 1, warns: true},
		"blackhole":                 {yieldRun: yieldRun{standby: works}, traffic: blackholed, trials: 1, yields: true, warns: true},
		"blackhole, old standby":    {yieldRun: yieldRun{old: true}, traffic: blackholed, trials: 1, yields: true, warns: true},
		"dead switch port":          {yieldRun: yieldRun{standby: works, testPasses: true}, traffic: unanswered, trials: 1, yields: true, warns: true},
		"policy drop":               {yieldRun: yieldRun{standby: works, dropsAll: true}, traffic: refused, trials: 1, yields: true, warns: true},
		"policy drop, from the LAN": {yieldRun: yieldRun{standby: works, dropsAll: true}, traffic: fw.Transit{Out: refused.In}, trials: 1, yields: true, warns: true},
	} {
		c.run(60, c.traffic)
		if warning := c.warning("IPv4"); c.yieldRun.trials != c.trials || c.yieldRun.yields() != c.yields || (warning != "") != c.warns {
			t.Errorf("%s: %d trials, yields %t, warning %q", name, c.yieldRun.trials, c.yieldRun.yields(), warning)
		}
	}
}

func TestIdleGatewayNeitherTestsNorAsksNorYields(t *testing.T) {
	var r yieldRun // its firewall would drop test packets
	if yielded := r.run(3600, fw.Transit{}); yielded+r.calls > 0 {
		t.Errorf("it has yielded for %d s and made %d calls", yielded, r.calls)
	}
}

func TestTrialEndsWithoutAWarningIfTheTrafficEnds(t *testing.T) {
	var r yieldRun
	r.run(transitFailures, blackholed)
	if yielded := r.run(60, fw.Transit{}); yielded != int(transitTrial/time.Second) || r.warning("IPv4") != "" {
		t.Errorf("it has yielded for %d s, and warns %q", yielded, r.warning("IPv4"))
	}
}

func TestGatewayReturnsAfterARepairAFailureOfTheStandbyOrAnHour(t *testing.T) {
	for name, c := range map[string]struct {
		event  func(*yieldRun)
		within int
	}{
		"repair":        {func(r *yieldRun) { r.testPasses = true }, 12},
		"standby fails": {func(r *yieldRun) { r.standby = Forwarding{Fails: true} }, 1},
		"nothing":       {func(*yieldRun) {}, 600},
	} {
		r := yieldRun{standby: Forwarding{Works: true}}
		if r.run(3010, blackholed); r.trials != 1 || !r.yields() {
			t.Fatalf("%d trials, yields %t", r.trials, r.yields())
		}
		c.event(&r)
		if r.run(c.within, fw.Transit{}); r.yields() || r.warning("IPv4") != "" {
			t.Errorf("%s: yields %t, warning %q", name, r.yields(), r.warning("IPv4"))
		}
	}
}

func TestGatewayReturnsAfterARepairThatFollowsTheFailoverAtOnce(t *testing.T) {
	for name, fault := range map[string]func(*yieldRun){
		"lost test": func(r *yieldRun) {
			r.run(transitFailures, blackholed)
			r.repeatTest()
			r.run(2, fw.Transit{})
		},
		"policy drop": func(r *yieldRun) {
			r.dropsAll = true
			r.run(transitFailures, refused)
		},
	} {
		r := yieldRun{standby: Forwarding{Works: true}}
		fault(&r)
		r.dropsAll, r.testPasses = false, true
		if r.run(12, fw.Transit{}); r.trials != 1 || r.yields() {
			t.Errorf("%s: %d trials, yields %t", name, r.trials, r.yields())
		}
	}
}
