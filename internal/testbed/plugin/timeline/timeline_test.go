package timeline

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

var start = time.Unix(1e9, 0)

func members(n int) (pods []Pod) {
	for i := range n {
		pods = append(pods, Pod{ID: fmt.Sprint("node-", i), Workload: "node", Site: fmt.Sprint("site-", i%3)})
	}
	return pods
}

func play(plan Plan, pods []Pod, length, tick time.Duration) (steps []Step) {
	t := New(plan)
	t.Begin(start)
	for at := -Lead; at <= length; at += tick {
		steps = append(steps, t.Advance(start.Add(at), pods)...)
	}
	return steps
}

func TestChurnDependsOnlyOnItsSeed(t *testing.T) {
	for seed := range 20 {
		plan := Plan{Seed: seed, Events: []Event{{Action: sidecar.Kill, Pods: "node", Count: 1, Every: 2 * time.Second, Until: 1000 * time.Second, For: 10 * time.Second}}}
		steps, down := play(plan, members(30), 1020*time.Second, time.Second), map[string]bool{}
		if !reflect.DeepEqual(steps, play(plan, members(30), 1020*time.Second, 1700*time.Millisecond)) {
			t.Errorf("seed %d: the steps depend on when the runner asks for them", seed)
		}
		if plan.Seed++; reflect.DeepEqual(steps, play(plan, members(30), 1020*time.Second, time.Second)) {
			t.Errorf("seed %d: another seed gives the same steps", seed)
		}
		if kills := float64(len(steps) / 2); math.Abs(kills-500) > 4*math.Sqrt(500) {
			t.Errorf("seed %d: %v kills, want about 500", seed, kills)
		}
		for _, s := range steps {
			if id := s.Subjects[0]; down[id] != (s.Action == sidecar.Start) {
				t.Fatalf("seed %d: %+v, and down is %t", seed, s, down[id])
			}
			down[s.Subjects[0]] = s.Action == sidecar.Kill
		}
	}
}

func TestLateJoinerIsHeldUntilItsStart(t *testing.T) {
	plan, pods := Plan{Events: []Event{{Action: sidecar.Start, Pods: "node-1", At: time.Minute}, {Action: sidecar.Kill, Pods: "node", At: time.Second}}}, members(2)
	line := New(plan)
	if idle, forGood := line.Idle(pods[1], start); plan.Holds(pods[0]) || !plan.Holds(pods[1]) || !idle || forGood {
		t.Errorf("the late joiner is idle: %t, for good: %t", idle, forGood)
	}
	line.Begin(start)
	if steps := line.Advance(start, pods); len(steps) != 1 || !slices.Equal(steps[0].Subjects, []string{"node-0"}) || len(line.Missed()) != 1 {
		t.Errorf("got %+v, and missed %q", steps, line.Missed())
	}
	if _, forGood := line.Idle(pods[0], start.Add(time.Hour)); !forGood {
		t.Error("the run would wait for a pod that nothing starts")
	}
}

func TestKilledLeaderIsNotTheLeader(t *testing.T) {
	pods := members(3)
	pods[0].Metrics, pods[2].Metrics = map[string]Signal{"leader": {true, true}}, map[string]Signal{"leader": {true, true}}
	steps := play(Plan{Events: []Event{{Action: sidecar.Kill, Pods: "node-0"}, {Action: Partition, Metric: "leader", At: time.Second}}}, pods, time.Minute, time.Second)
	if len(steps) != 2 || !slices.Equal(steps[1].Subjects, []string{"site-2"}) {
		t.Errorf("got %+v", steps)
	}
}

func TestPausedPodCanBeKilledAndThenStaysDown(t *testing.T) {
	steps := play(Plan{Events: []Event{{Action: sidecar.Pause, Pods: "node", For: 4 * time.Second}, {Action: sidecar.Kill, Pods: "node", At: 2 * time.Second}}}, members(1), time.Minute, time.Second)
	if len(steps) != 2 || len(steps[1].Subjects) != 1 {
		t.Errorf("got %+v", steps)
	}
}
