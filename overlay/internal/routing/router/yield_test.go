package router

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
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
	now              time.Time
	single, dropsAll bool
	found            transitFault // by each test
	tests            int
}

// run repeats a sample, and returns for how many seconds the gateway has yielded.
func (r *yieldRun) run(seconds int, traffic fw.Transit) (yielded int) {
	if r.now.IsZero() {
		r.now = time.Now()
	}
	for range seconds {
		r.now = r.now.Add(time.Second)
		r.step(r.now, transitSampled{
			Transit: traffic, paired: !r.single,
			dropsAll: func() bool { return r.dropsAll },
			test: func(bool) transitFault {
				r.tests++
				return r.found
			},
		})
		if r.yields() {
			yielded++
		}
	}
	return yielded
}

func TestGatewayYieldsOnlyIfTrafficFailsAndTheTestFindsAFault(t *testing.T) {
	for name, c := range map[string]struct {
		r              yieldRun
		traffic        fw.Transit
		tests, yielded int
		warns          bool
	}{
		"idle":                      {},
		"working":                   {traffic: working},
		"one-way UDP":               {traffic: fw.Transit{In: onePassed}},
		"list of allowed flows":     {traffic: refused},
		"silent host":               {traffic: unanswered, tests: 6},
		"silent host, no standby":   {r: yieldRun{single: true}, traffic: unanswered},
		"no route, no standby":      {r: yieldRun{single: true}, traffic: fw.Transit{In: blackholed.In, Unreachable: 1}},
		"blackhole, no standby":     {r: yieldRun{single: true}, traffic: blackholed, warns: true},
		"blackhole at both":         {traffic: blackholed, tests: 6, warns: true},
		"blackhole":                 {yieldRun{found: faultHost}, blackholed, 13, 59, true},
		"dead switch port":          {yieldRun{found: faultLAN}, unanswered, 13, 59, true},
		"policy drop":               {yieldRun{found: faultChain, dropsAll: true}, refused, 13, 59, true},
		"policy drop, from the LAN": {yieldRun{found: faultChain, dropsAll: true}, fw.Transit{Out: refused.In}, 13, 59, true},
	} {
		yielded := c.r.run(60, c.traffic)
		if warning := c.r.warning("IPv4"); c.r.tests != c.tests || yielded != c.yielded || (warning != "") != c.warns {
			t.Errorf("%s: %d tests, yielded for %d s, warning %q", name, c.r.tests, yielded, warning)
		}
	}
}

func TestFirewallReloadsDuringPingsToASilentHostCauseNoFailover(t *testing.T) {
	var r yieldRun
	for range 100 {
		r.found = faultHost
		yielded := r.run(1, unanswered)
		r.found = noFault
		if yielded+r.run(2, unanswered) > 0 {
			t.Fatal("the gateway has yielded")
		}
	}
}

func TestGatewayReturns(t *testing.T) {
	for name, c := range map[string]struct {
		fault, later transitFault
		seconds      int
		returns      bool
	}{
		"repaired rule":        {faultHost, noFault, 10, true},
		"repaired switch port": {faultLAN, noFault, 10, true},
		"hold-down":            {faultChain, noFault, 9, false},
		"dropped test packets": {faultChain, faultHost, 3600, true},
		"dead switch port":     {faultLAN, faultLAN, 7200, false},
	} {
		r := yieldRun{found: c.fault}
		r.run(2, blackholed)
		r.found = c.later
		if r.run(c.seconds, fw.Transit{}) == 0 || r.yields() == c.returns || (r.warning("IPv4") == "") != c.returns {
			t.Errorf("%s: yields %t, warning %q", name, r.yields(), r.warning("IPv4"))
		}
	}
}

func TestFaultNeedsAStandbyThatDoesBetter(t *testing.T) {
	type result = peerapi.ForwardingTest
	passes := &Forwarding{Works: true, Test: &result{Passes: true}}
	for name, c := range map[string]struct {
		own   ownTest
		other *Forwarding
		want  transitFault
	}{
		"host is off":              {ownTest{}, passes, noFault},
		"dead port":                {ownTest{}, &Forwarding{Test: &result{Reaches: true}}, faultLAN},
		"policy drop":              {ownTest{dropsAll: true}, passes, faultChain},
		"policy drop at both":      {ownTest{dropsAll: true}, &Forwarding{Test: &result{DropsAll: true, Passes: true}}, noFault},
		"blackhole":                {ownTest{dropsTests: true}, passes, faultHost},
		"both are strict":          {ownTest{dropsTests: true}, &Forwarding{Test: &result{}}, noFault},
		"no answer, no real drops": {ownTest{dropsTests: true}, nil, noFault},
		"no answer, blackhole":     {ownTest{dropsTests: true, dropsTraffic: true}, nil, faultHost},
	} {
		if got := c.own.compare(c.other); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

func TestStandbySolicitsABoundedNumberOfHostsAndOnlyOnItsLANs(t *testing.T) {
	lan := netip.MustParsePrefix("10.1.0.1/24")
	wan := netip.MustParsePrefix("10.2.0.1/24")
	facts := hostnet.Facts{Interfaces: []hostnet.Interface{
		{Name: "lan0", Up: true, Addresses: []hostnet.Address{{Prefix: lan}}},
		{Name: "wan0", Up: true, Addresses: []hostnet.Address{{Prefix: wan}}},
	}}
	candidates := []netip.Addr{{}, wan.Addr().Next(), internetHost}
	for a := lan.Addr(); lan.Contains(a); a = a.Next() {
		candidates = append(candidates, a)
	}
	if got := solicitedHosts(facts, []string{"lan0"}, false, candidates); len(got) != maxSolicited || got[0].Hop != lan.Addr().Next() {
		t.Errorf("got %v", got)
	}
}

func TestOnlyLastingTrafficThroughAStandbyIsMisrouted(t *testing.T) {
	lan := netip.MustParsePrefix("10.1.0.0/24")
	var m misroutedLANs
	var packets uint64
	now := time.Now()
	for _, step := range []struct {
		name          string
		seconds       int
		rate          uint64
		standby, want bool
	}{
		{"active", 60, 1, false, false},
		{"VRRP follows a failover", 5, 1, true, false},
		{"idle standby", 70, 0, true, false},
		{"router address on the standby", 11, 1, true, true},
		{"the other gateway is drained", 1, 1, false, false},
		{"standby again", 11, 1, true, true},
		{"repaired", 61, 0, true, false},
	} {
		var got []netip.Prefix
		for range step.seconds {
			now = now.Add(time.Second)
			packets += step.rate
			got = m.sample(now, map[netip.Prefix]uint64{lan: packets}, func(netip.Prefix) bool { return step.standby })
		}
		if slices.Contains(got, lan) != step.want {
			t.Errorf("%s: got %v", step.name, got)
		}
	}
}
