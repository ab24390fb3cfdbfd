package nodeagent

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testbed/agent/podshaper"
	"github.com/planetmesh/planetmesh/internal/testbed/agent/report"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/planet"
)

func TestAgentsAddWhatTheRealPathLacks(t *testing.T) {
	const ms = time.Millisecond
	a, b := member{Pod: planetapi.Pod{Node: "n1", Location: "a"}}, member{Pod: planetapi.Pod{Node: "n2", Location: "b"}}
	for name, c := range map[string]struct {
		there, back, real time.Duration
		added             [2]time.Duration
		slow              []planetapi.SlowPair
	}{
		"not measured":         {there: 50 * ms, back: 50 * ms, added: [2]time.Duration{50 * ms, 50 * ms}},
		"shorter path":         {there: 50 * ms, back: 50 * ms, real: 30 * ms, added: [2]time.Duration{35 * ms, 35 * ms}},
		"one short direction":  {there: 10 * ms, back: 90 * ms, real: 40 * ms, added: [2]time.Duration{0, 60 * ms}},
		"within the tolerance": {there: 50 * ms, back: 50 * ms, real: 102 * ms},
		"slower path":          {there: 50 * ms, back: 50 * ms, real: 103 * ms, slow: []planetapi.SlowPair{{From: "a", To: "b", TargetMs: 100, MeasuredMs: 103}}},
		"no target":            {real: 30 * ms},
	} {
		v := view{
			pods:    []member{a, b},
			links:   planet.Table{{From: "a", To: "b"}: {Delay: c.there}, {From: "b", To: "a"}: {Delay: c.back}},
			realRTT: map[string]time.Duration{"n1": c.real, "n2": c.real},
		}
		slow := make(map[planet.Pair]planetapi.SlowPair)
		toB, toA := v.rules(b, slow).Peers, v.rules(a, slow).Peers
		if len(toA) != 1 || len(toB) != 1 || [2]time.Duration{toB[0].Link.Delay, toA[0].Link.Delay} != c.added {
			t.Errorf("%s: peers of b %v and of a %v, want the delays %v", name, toB, toA, c.added)
		}
		if diff := cmp.Diff(c.slow, report.Worst(slow)); diff != "" {
			t.Errorf("%s: slow pairs (-want +got):\n%s", name, diff)
		}
	}
}

func TestOverload(t *testing.T) {
	for counters, want := range map[podshaper.Counters]bool{
		{}: false, {Delivered: 10, Late: 10}: false, {Delivered: 1000, Late: 100}: false, {Delivered: 1000, Late: 101}: true, {Dropped: 1}: true,
	} {
		if got := describeOverload(counters); (got != "") != want {
			t.Errorf("%+v: %q", counters, got)
		}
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
