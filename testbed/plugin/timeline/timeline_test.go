package timeline

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

var start = time.Unix(1e9, 0)

func members(n int) (pods []Pod) {
	for i := range n {
		pods = append(pods, Pod{ID: fmt.Sprint("node-", i), Workload: "node", Site: fmt.Sprint("site-", i%3)})
	}
	return pods
}

func play(plan Plan, pods []Pod, length, tick time.Duration) (steps []Step) {
	t := New(plan, Lead)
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
	line := New(plan, Lead)
	if idle, forGood := line.Idle(pods[1], start); plan.StartsDown(pods[0]) || !plan.StartsDown(pods[1]) || !idle || forGood {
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

func TestPeriodicEventBeginsAtItsTime(t *testing.T) {
	event := Event{Action: sidecar.Restart, Pods: "node", At: time.Second, Every: 3 * time.Second, Periodic: true, Until: 10 * time.Second}
	var times []time.Duration
	for _, s := range play(Plan{Events: []Event{event}}, members(1), time.Minute, time.Second) {
		times = append(times, s.At.Sub(start))
	}
	if got := fmt.Sprint(times); got != "[1s 4s 7s]" {
		t.Errorf("got %s", got)
	}
}

// The leader changes at every tick, and other events are planned around those that choose by the metric.
func TestEventHitsTheLeaderOfItsMoment(t *testing.T) {
	const tick = 50 * time.Millisecond
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		some := func(most int) time.Duration { return time.Duration(1+random.IntN(most)) * tick }
		line := New(Plan{Seed: int(seed), Events: []Event{
			{Action: sidecar.Kill, Metric: "leader", At: some(40), Every: some(60) + 5*tick, Periodic: true, For: some(4)},
			{Action: Isolate, Metric: "leader", At: some(200)},
			{Action: sidecar.Pause, Pods: "node", Count: 1, Every: 3 * time.Second, For: some(4)},
		}}, 0)
		line.Begin(start)
		orders := map[string][]Step{}
		for now := start.Add(-Lead); now.Before(start.Add(20 * time.Second)); now = now.Add(tick) {
			pods := members(7)
			runs := func(p Pod) bool {
				i := slices.IndexFunc(orders[p.ID], func(s Step) bool { return s.At.After(now) })
				done := orders[p.ID][:cmp.Or(i+1, len(orders[p.ID])+1)-1]
				return len(done) == 0 || done[len(done)-1].Action == sidecar.Start
			}
			leader := &pods[random.IntN(len(pods))]
			leader.Metrics = map[string]Signal{"leader": {true, true}}
			for _, s := range line.Advance(now, pods) {
				var want []string
				if runs(*leader) {
					want = []string{leader.ID}
				}
				if s.Event.Metric != "" && (!s.At.Equal(now) || !slices.Equal(s.Subjects, want)) {
					t.Errorf("seed %d: at %v, got %+v, want the pods %v", seed, now, s, want)
				}
				for _, id := range s.Subjects {
					if !Cuts(s.Action) {
						orders[id] = append(orders[id], s)
					}
				}
			}
		}
		for id, all := range orders {
			if !slices.IsSortedFunc(all, func(a, b Step) int { return a.At.Compare(b.At) }) {
				t.Errorf("seed %d: the orders of %s are not in the order of their times: %+v", seed, id, all)
			}
		}
	}
}
