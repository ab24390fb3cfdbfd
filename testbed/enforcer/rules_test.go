//go:build linux

package enforcer

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/podshaper"
	"github.com/planetmesh/planetmesh/testbed/report"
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

func TestPodsOfOneSiteArePeersOnlyWithALinkOrAHostRate(t *testing.T) {
	for name, c := range map[string]struct {
		links planet.Table
		site  planet.Site
		want  podshaper.Rules
	}{
		"neither":  {},
		"link":     {links: planet.Table{{From: "a", To: "a"}: {Delay: 9}}, want: podshaper.Rules{Peers: []podshaper.Peer{{Link: planet.Link{Delay: 9}}}}},
		"upload":   {site: planet.Site{Upload: 5}, want: podshaper.Rules{Peers: []podshaper.Peer{{}}, Upload: 5}},
		"download": {site: planet.Site{Download: 7}, want: podshaper.Rules{Peers: []podshaper.Peer{{}}, Download: 7}},
	} {
		v := view{links: c.links}
		for _, uid := range []string{"1", "2"} {
			v.pods = append(v.pods, member{Pod: planetapi.Pod{UID: uid, Location: "a"}, site: c.site})
		}
		if diff := cmp.Diff(c.want, v.rules(v.pods[0], nil)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestSeedOfAPairDependsOnTheNamesOfItsPods(t *testing.T) {
	seed := func(planetSeed int64, from, to, uid string) uint64 {
		v := view{seed: planetSeed, pods: []member{{Pod: planetapi.Pod{Name: from, UID: uid, Location: "a"}}}}
		return v.rules(member{Pod: planetapi.Pod{Name: to, Location: "b"}}, nil).Peers[0].Seed
	}
	first := seed(1, "x", "y", "1")
	if first == 0 || seed(1, "x", "y", "2") != first || seed(2, "x", "y", "1") == first || seed(1, "y", "x", "1") == first || seed(0, "x", "y", "1") != 0 {
		t.Error("want the same seed for the same names, another for another seed or direction, and none without a seed")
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

func TestPartitionSeparatesPodsOfOneSite(t *testing.T) {
	v := view{pods: []member{{Pod: planetapi.Pod{UID: "1"}}, {Pod: planetapi.Pod{UID: "2"}},
		{Pod: planetapi.Pod{UID: "3"}, side: planetapi.Side{Egress: []int{0}}}}}
	if diff := cmp.Diff([]podshaper.Peer{{Link: planet.Link{Loss: 1}}}, v.rules(v.pods[0], nil).Peers); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if peers := v.rules(v.pods[2], nil).Peers; len(peers) > 0 {
		t.Errorf("a partition of egress has the rules %+v for ingress", peers)
	}
}

func TestBottleneckAcrossNodesIsAProblem(t *testing.T) {
	shared := podshaper.NewBottleneck(planetapi.Rates{Upload: 1000})
	for _, node := range []string{"n1", "n2"} {
		v := view{pods: []member{{Pod: planetapi.Pod{Node: "n1"}, bottleneck: shared}, {Pod: planetapi.Pod{Node: node}, bottleneck: shared}}}
		if err := v.checkBottlenecks(); (err == nil) != (node == "n1") {
			t.Errorf("n1 and %s: %v", node, err)
		}
	}
}
