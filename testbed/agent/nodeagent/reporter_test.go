package nodeagent

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/report"
)

func TestOnlyDropsAreReportedAtOnce(t *testing.T) {
	var counters planetapi.Counters
	r := newReporter(Identity{}, nil, nil)
	r.add("p", func() planetapi.Counters { return counters })
	expect := func(p *report.Planet, want planetapi.Counters, atOnce bool) {
		t.Helper()
		counters = want
		if r.set("p", p); r.counters["p"] != want || (len(r.changed) > 0) != atOnce {
			t.Fatalf("%+v, at once: %v; want %+v, %v", r.counters["p"], !atOnce, want, atOnce)
		} else if atOnce {
			<-r.changed
		}
	}
	enforced := &report.Planet{Revision: 1}
	expect(enforced, planetapi.Counters{}, true)
	expect(enforced, planetapi.Counters{Packets: 10, Late: 1}, false)
	expect(enforced, planetapi.Counters{Packets: 10, Late: 1, Dropped: 5}, true)
	expect(nil, planetapi.Counters{Packets: 12, Late: 1, Dropped: 5}, true)
	expect(enforced, planetapi.Counters{Packets: 13, Late: 1, Dropped: 5}, true)
	if r.remove("p"); len(r.counters)+len(r.meters) > 0 {
		t.Errorf("a deleted Planet leaves %v", r.counters)
	}
}

func TestReportOfManyPlanetsFitsALease(t *testing.T) {
	r := report.Report{Planets: make(map[string]report.Planet)}
	for i := range 100 {
		r.Planets[strings.Repeat("u", i)] = report.Planet{SlowPairs: make([]planetapi.SlowPair, planetapi.MaxSlowPairs)}
	}
	if text := encode(r); len(text) > maxReport || !strings.Contains(text, "slowPairs") {
		t.Errorf("%d bytes, want at most %d with some slow pairs", len(text), maxReport)
	}
}
