// Package timeline decides which events of an experiment happen when, and to which pods. It has no clock and no
// cluster, so the same plan, seed and triggers give the same steps.
package timeline

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

// The actions that concern no process.
const (
	Partition sidecar.Action = "partition" // of sites
	Isolate   sidecar.Action = "partition of pods"
	Barrier   sidecar.Action = "barrier" // only in a Step
)

// Cuts reports whether an action is a partition of sites or of pods.
func Cuts(a sidecar.Action) bool { return a == Partition || a == Isolate }

// Lead is how long before its time a step is handed to the cluster, so that pods and agents apply it together.
// A step that chooses its pods by a metric has a shorter lead; see lead.
const Lead = 2 * time.Second

// Plan is the timeline of an experiment file.
type Plan struct {
	Seed     int
	Barriers map[string]int // how many pods must wait at each
	Events   []Event
}

// Event is an entry of spec.events.
type Event struct {
	Action sidecar.Action
	For    time.Duration // 0: to the end

	After string        // a barrier
	When  string        // a metric, of which a pod writes a sample other than 0
	At    time.Duration // after the start, or after that trigger
	Every time.Duration // the mean time between repetitions, which are a Poisson process unless they are Periodic
	Until time.Duration // the end of the repetitions; 0: the end of the run

	Pods   string // a workload, or the ID of a pod
	Site   string
	Metric string // whose last sample is not 0
	Count  int    // how many of these pods are chosen at random; 0: all

	Periodic  bool
	Direction planetapi.Direction // of a partition
	TimeTo    string              // a metric; the results have the time to its next sample other than 0
}

// GoString is a part of the hash of an experiment. For the fields of release 0.5.0, it is what that release printed.
func (e Event) GoString() string {
	text := fmt.Sprintf("timeline.Event{Action:%q, For:%d, After:%q, When:%q, At:%d, Every:%d, Until:%d, "+
		"Pods:%q, Site:%q, Metric:%q, Count:%d}",
		e.Action, e.For, e.After, e.When, e.At, e.Every, e.Until, e.Pods, e.Site, e.Metric, e.Count)
	if e.Periodic || e.Direction != "" || e.TimeTo != "" {
		text += fmt.Sprintf("%t %q %q", e.Periodic, e.Direction, e.TimeTo)
	}
	return text
}

// Pod is the state of a pod.
type Pod struct {
	ID, Workload, Site string
	Finished           bool
	Barriers           map[string]int    // the highest round in which it has arrived at each
	Metrics            map[string]Signal // of its samples
}

// Signal sums up the samples of a metric.
type Signal struct{ Last, Ever bool } // the last sample, or any sample, was other than 0

// Names reports whether the event can concern a pod, whatever its samples are.
func (e Event) Names(p Pod) bool {
	return (e.Pods == "" || e.Pods == p.ID || e.Pods == p.Workload) && (e.Site == "" || e.Site == p.Site)
}

// Holds reports whether a pod begins down: the first event for its processes is a start.
func (p Plan) Holds(pod Pod) bool {
	i := slices.IndexFunc(p.Events, func(e Event) bool { return !Cuts(e.Action) && e.Names(pod) })
	return i >= 0 && p.Events[i].Action == sidecar.Start
}

// Step is one action at one time.
type Step struct {
	At       time.Time
	Action   sidecar.Action
	Subjects []string // the IDs of pods, the sites of a partition, or the name of a barrier; none if no pod fits
	For      time.Duration
	Source   string // such as spec.events[2]
	Repeats  bool
	Optional bool  // the run may end before it
	Event    Event // that the step begins; zero for a barrier, and for the end of a kill or pause

	event int
}

// Hits reports whether a pod is among the subjects of a step.
func (s Step) Hits(p Pod) bool {
	if s.Action == Partition {
		return slices.Contains(s.Subjects, p.Site)
	}
	return slices.Contains(s.Subjects, p.ID)
}

// Timeline is the progress of a plan in one run.
type Timeline struct {
	plan        Plan
	networkLead time.Duration
	start       time.Time
	released    map[string]time.Time     // the first round of each barrier
	rounds      map[string]sidecar.Round // the last round
	origin      map[int]time.Time        // of the events that have been triggered
	hit         map[int]bool             // the events that have been due, and whether a pod has ever fitted
	random      []*rand.Rand             // for each event
	queue       []Step                   // by time; only the end of a kill or pause has its subjects already
	last        map[string]Step          // for each pod
	byHand      *rand.Rand               // for the events of Fire; nil if the events of the plan take place
}

// New returns a timeline that has not started. networkLead is how long the back end needs to apply a partition.
func New(plan Plan, networkLead time.Duration) *Timeline {
	t := &Timeline{
		plan: plan, networkLead: networkLead, rounds: map[string]sidecar.Round{}, released: map[string]time.Time{},
		origin: map[int]time.Time{}, hit: map[int]bool{}, last: map[string]Step{},
	}
	for i := range plan.Events {
		t.random = append(t.random, rand.New(rand.NewPCG(uint64(plan.Seed), uint64(i))))
	}
	for name := range plan.Barriers {
		t.released[name] = time.Time{}
	}
	t.released[sidecar.StartBarrier] = time.Time{}
	return t
}

// Withhold keeps the events of the plan from taking place, and allows Fire.
func (t *Timeline) Withhold() { t.byHand = rand.New(rand.NewPCG(uint64(t.plan.Seed), 0)) }

// Fire returns one step of an event, whatever its times and triggers are. Advance returns the end of that step.
func (t *Timeline) Fire(e Event, now time.Time, pods []Pod) Step {
	s := Step{At: later(now, t.start), Action: e.Action, For: e.For, Source: "the event", Event: e, Subjects: t.choose(e, pods, t.byHand)}
	if Cuts(e.Action) {
		s.At = s.At.Add(t.networkLead)
	}
	t.apply(s)
	return s
}

// Begin sets time 0.
func (t *Timeline) Begin(start time.Time) { t.start, t.released[sidecar.StartBarrier] = start, start }

// Barriers returns the time of release of each barrier, which is zero until it is known.
func (t *Timeline) Barriers() map[string]time.Time { return maps.Clone(t.released) }

// Rounds returns the last released round of each barrier.
func (t *Timeline) Rounds() map[string]sidecar.Round { return maps.Clone(t.rounds) }

// Advance returns the steps that are due within their lead. The pods must have the same order in every run.
func (t *Timeline) Advance(now time.Time, pods []Pod) (steps []Step) {
	for _, name := range slices.Sorted(maps.Keys(t.plan.Barriers)) {
		if t.waiting(name, pods) >= t.plan.Barriers[name] {
			at := now.Add(Lead / 2)
			t.rounds[name] = sidecar.Round{Number: t.rounds[name].Number + 1, At: at}
			t.released[name] = cmp.Or(t.released[name], at)
			steps = append(steps, Step{At: at, Action: Barrier, Subjects: []string{name}})
		}
	}
	for i, e := range t.plan.Events {
		origin := t.released[cmp.Or(e.After, sidecar.StartBarrier)]
		if _, triggered := t.origin[i]; triggered || t.byHand != nil || origin.IsZero() || t.start.IsZero() ||
			e.When != "" && !slices.ContainsFunc(pods, func(p Pod) bool { return p.Metrics[e.When].Ever }) {
			continue
		}
		if e.When != "" {
			origin = now
		}
		if Cuts(e.Action) && (e.When != "" || e.After != "") {
			origin = later(origin, now.Add(Lead-e.At))
		}
		t.origin[i] = later(origin, t.start)
		t.schedule(i, t.origin[i].Add(e.At), false)
	}
	for i := t.firstDue(now); i >= 0; i = t.firstDue(now) {
		s := t.queue[i]
		t.queue = slices.Delete(t.queue, i, i+1)
		if s.Subjects == nil {
			s.Subjects = t.choose(s.Event, pods, t.random[s.event])
			if t.hit[s.event] = t.hit[s.event] || s.Subjects != nil; s.Repeats {
				t.schedule(s.event, s.At, true)
			}
		}
		t.apply(s)
		steps = append(steps, s)
	}
	return steps
}

// lead returns how long before its time a step gets its pods. A metric may change at any moment, so it is read as late as possible.
func (t *Timeline) lead(s Step) time.Duration {
	switch {
	case s.Event.Metric == "":
		return Lead
	case Cuts(s.Action):
		return t.networkLead
	}
	return 0
}

// firstDue returns the index of the first step in the queue that is due, or -1. A step for processes waits for all
// earlier steps, because those must see the pods as they are before it, and because a pod takes its orders in turn.
func (t *Timeline) firstDue(now time.Time) int {
	for i, s := range t.queue {
		if !s.At.After(now.Add(t.lead(s))) && (i == 0 || Cuts(s.Action)) {
			return i
		}
	}
	return -1
}

// NextChoice returns when the next step chooses its pods by a metric, or zero. A pod limits that to the steps that can concern it.
func (t *Timeline) NextChoice(pod *Pod) (next time.Time) {
	for _, s := range t.queue {
		at := s.At.Add(-t.lead(s))
		if s.Event.Metric != "" && (pod == nil || s.Event.Names(*pod)) && (next.IsZero() || at.Before(next)) {
			next = at
		}
	}
	return next
}

func later(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

// waiting counts the pods that wait for the next round of a barrier.
func (t *Timeline) waiting(barrier string, pods []Pod) (n int) {
	for _, p := range pods {
		if p.Barriers[barrier] > t.rounds[barrier].Number {
			n++
		}
	}
	return n
}

// schedule queues the first step of an event that begins at a time, or the repetition that follows a step at that time.
func (t *Timeline) schedule(i int, at time.Time, repetition bool) {
	e := t.plan.Events[i]
	if !e.Periodic {
		at = at.Add(time.Duration(t.random[i].ExpFloat64() * float64(e.Every)).Round(time.Millisecond))
	} else if repetition {
		at = at.Add(e.Every)
	}
	if e.Until == 0 || at.Before(t.origin[i].Add(e.Until)) {
		t.enqueue(Step{
			At: at, Action: e.Action, For: e.For, Source: fmt.Sprintf("spec.events[%d]", i),
			Repeats: e.Every > 0, Optional: e.Every > 0 && e.Until == 0, Event: e, event: i,
		})
	}
}

func (t *Timeline) enqueue(s Step) {
	t.queue = append(t.queue, s)
	slices.SortStableFunc(t.queue, func(a, b Step) int { return a.At.Compare(b.At) })
}

// state returns Start for a pod that runs, Kill for a pod that is down, and Pause.
func (t *Timeline) state(p Pod) sidecar.Action {
	switch last, ok := t.last[p.ID]; {
	case !ok && t.plan.Holds(p):
		return sidecar.Kill
	case !ok || last.Action == sidecar.Restart:
		return sidecar.Start
	default:
		return last.Action
	}
}

// choose returns the subjects of a step of an event.
func (t *Timeline) choose(e Event, pods []Pod, random *rand.Rand) (subjects []string) {
	for _, p := range pods {
		runs := t.state(p) == sidecar.Start
		switch {
		case !e.Names(p) || e.Metric != "" && !(runs && p.Metrics[e.Metric].Last):
		case e.Action == Partition:
			if p.Site != "" && !slices.Contains(subjects, p.Site) {
				subjects = append(subjects, p.Site)
			}
		case e.Action == Isolate:
			if p.Site != "" {
				subjects = append(subjects, p.ID)
			}
		case p.Finished:
		case e.Action == sidecar.Start && !runs, e.Action == sidecar.Pause && runs,
			(e.Action == sidecar.Kill || e.Action == sidecar.Restart) && t.state(p) != sidecar.Kill:
			subjects = append(subjects, p.ID)
		}
	}
	if e.Count > 0 && e.Count < len(subjects) {
		random.Shuffle(len(subjects), func(i, j int) { subjects[i], subjects[j] = subjects[j], subjects[i] })
		subjects = subjects[:e.Count]
	}
	if len(subjects) < e.Count {
		return nil
	}
	return subjects
}

// apply notes the new state of the step's pods, and queues the end of that state.
func (t *Timeline) apply(s Step) {
	if Cuts(s.Action) {
		return
	}
	for _, id := range s.Subjects {
		t.last[id] = s
		t.queue = slices.DeleteFunc(t.queue, func(end Step) bool { return slices.Contains(end.Subjects, id) })
		if s.For > 0 {
			t.enqueue(Step{At: s.At.Add(s.For), Action: sidecar.Start, Subjects: []string{id}, Source: s.Source, Optional: true})
		}
	}
}

// Idle reports whether a pod is down or paused at a time, and whether it will stay so.
func (t *Timeline) Idle(p Pod, now time.Time) (idle, forGood bool) {
	if t.state(p) == sidecar.Start || now.Before(t.last[p.ID].At.Add(Lead/2)) {
		return false, false
	}
	forGood = t.last[p.ID].For == 0
	for i, e := range t.plan.Events {
		forGood = forGood && !(e.Action == sidecar.Start && e.Names(p) && t.pending(i) != nil)
	}
	return true, forGood
}

// pending returns the next step of an event, which has no time if the event has not been triggered, or nil.
func (t *Timeline) pending(event int) *Step {
	if _, triggered := t.origin[event]; !triggered {
		return &Step{}
	}
	if i := slices.IndexFunc(t.queue, func(s Step) bool { return s.event == event && s.Subjects == nil }); i >= 0 {
		return &t.queue[i]
	}
	return nil
}

// Waiting describes the barriers that have not been released.
func (t *Timeline) Waiting(pods []Pod) (all []string) {
	for _, name := range slices.Sorted(maps.Keys(t.plan.Barriers)) {
		if t.released[name].IsZero() {
			all = append(all, fmt.Sprintf("%d of %d pods reached the barrier %s", t.waiting(name, pods), t.plan.Barriers[name], name))
		}
	}
	return all
}

// WaitingInRounds describes the later rounds of barriers at which pods wait. A run may well end during a round.
func (t *Timeline) WaitingInRounds(pods []Pod) (all []string) {
	for _, name := range slices.Sorted(maps.Keys(t.rounds)) {
		if n := t.waiting(name, pods); n > 0 {
			all = append(all, fmt.Sprintf("%d of %d pods reached round %d of the barrier %s", n, t.plan.Barriers[name], t.rounds[name].Number+1, name))
		}
	}
	return all
}

// Missed says at the end of a run which events were never due.
func (t *Timeline) Missed() (all []string) {
	for i, e := range t.plan.Events {
		cause := "the run ended before it; raise spec.duration, or let the Jobs run longer"
		hit, due := t.hit[i]
		switch s := t.pending(i); {
		case due && !hit && e.Every > 0:
			cause = "no pod ever fitted it"
		case s == nil || s.Optional:
			continue
		case s.At.IsZero() && e.When != "":
			cause = "no pod wrote a sample of " + e.When + " other than 0"
		case s.At.IsZero() && e.After != "":
			cause = "the barrier " + e.After + " was not released"
		}
		all = append(all, fmt.Sprintf("spec.events[%d] (%s) did not take place: %s", i, e.Action, cause))
	}
	return all
}
