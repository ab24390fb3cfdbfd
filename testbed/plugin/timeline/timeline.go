// Package timeline decides which events of an experiment happen when, and to which pods. It has no clock and no
// cluster, so the same plan, seed and triggers give the same steps.
//
// An Event of the Plan yields one Step, or many if the event repeats. Once the event is triggered, its next step waits
// in a queue. The runner calls Advance regularly, which takes the due steps from the queue and chooses their pods.
// For example, the event {at: 30s, action: kill, pods: server, count: 1, for: 10s} yields a step that kills one random
// server pod at 30 s. That step queues a second step, which starts the pod again at 40 s.
//
// A barrier or a sample can trigger an event. Programs can use the same barrier repeatedly, in numbered rounds.
package timeline

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// The actions that do not act on processes. Package sidecar has the others: Kill, Restart, Pause and Start.
const (
	Partition sidecar.Action = "partition"         // cuts off whole sites of the emulated network
	Isolate   sidecar.Action = "partition of pods" // cuts off single pods
	Barrier   sidecar.Action = "barrier"           // releases a barrier; only a Step has this action, and no Event
)

// Cuts reports whether an action is a partition of sites or of pods.
func Cuts(a sidecar.Action) bool { return a == Partition || a == Isolate }

// Lead is how long before its time a step is handed to the cluster, so that pods and agents apply it together.
// A step that chooses its pods by a metric has a shorter lead; see Timeline.lead.
const Lead = 2 * time.Second

// Plan is the timeline of an experiment file.
type Plan struct {
	Seed     int
	Barriers map[string]int // how many pods must wait at each barrier before it is released
	Events   []Event
}

// Event is an entry of spec.events.
type Event struct {
	Action sidecar.Action
	For    time.Duration // how long the effect lasts; 0: to the end of the run

	After string        // a trigger: the release of this barrier
	When  string        // a trigger: a pod writes a sample of this metric other than 0
	At    time.Duration // the delay after the trigger, or after the start of the timeline if there is no trigger
	Every time.Duration // the mean time between repetitions; 0: the event does not repeat
	Until time.Duration // the end of the repetitions, counted like At; 0: the end of the run

	Pods   string // selects a workload, or a pod by its ID
	Site   string // selects the pods of a site
	Metric string // selects the running pods whose last sample of this metric is not 0
	Count  int    // how many of the selected pods are chosen at random; 0: all

	Periodic  bool                // the repetitions are exactly Every apart; otherwise they are a Poisson process
	Direction planetapi.Direction // makes a partition one-way
	TimeTo    string              // a metric; the results have the time from the event to the metric's next sample other than 0
}

// Pod is the state of a pod.
type Pod struct {
	ID, Workload, Site string
	Finished           bool              // its programs have run to their end
	Barriers           map[string]int    // for each barrier, the highest round in which the pod has arrived
	Metrics            map[string]Signal // for each metric of which the pod has written samples
}

// Signal sums up the samples of a metric.
type Signal struct{ Last, Ever bool } // the last sample, or any sample, was other than 0

// Selects reports whether the event can concern a pod, whatever its samples are.
func (e Event) Selects(p Pod) bool {
	matchesName := e.Pods == "" || e.Pods == p.ID || e.Pods == p.Workload
	matchesSite := e.Site == "" || e.Site == p.Site
	return matchesName && matchesSite
}

// StartsDown reports whether the programs of a pod must not run until an event starts them.
// That is so if the first listed event for the pod, other than a partition, is a start.
func (p Plan) StartsDown(pod Pod) bool {
	i := slices.IndexFunc(p.Events, func(e Event) bool { return !Cuts(e.Action) && e.Selects(pod) })
	return i >= 0 && p.Events[i].Action == sidecar.Start
}

// Step is one action at one time.
type Step struct {
	At       time.Time
	Action   sidecar.Action
	Subjects []string // the IDs of pods, the sites of a partition, or the name of a barrier; none if no pod fits
	For      time.Duration
	Source   string // such as spec.events[2]
	Repeats  bool   // the step is one of the repetitions of its event
	Optional bool   // the run stays valid if it ends before this step
	Event    Event  // the event of the step; zero for a barrier, and for the step that ends a kill or pause

	event int // the index of Event in Plan.Events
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
	networkLead time.Duration            // how long the back end needs to apply a partition
	start       time.Time                // time 0; zero until Begin
	released    map[string]time.Time     // when the first round of each barrier is released; zero until that is known
	rounds      map[string]sidecar.Round // the last released round of each barrier
	origin      map[int]time.Time        // for each triggered event, by index: the time from which At and Until count
	hit         map[int]bool             // for each event that has been due, by index: whether a step has ever found subjects
	random      []*rand.Rand             // a generator for each event, so that events do not change each other's choices
	// queue has the future steps, sorted by time. The steps of events get their subjects when they are due.
	// Only a step that ends a kill or pause has its subject already.
	queue  []Step
	last   map[string]Step // the last step for the processes of each pod, by ID
	byHand *rand.Rand      // the generator for Fire; not nil after Withhold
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

// Withhold keeps the events of the plan from taking place, and allows Fire. It is for a run in which the user fires events by hand.
func (t *Timeline) Withhold() { t.byHand = rand.New(rand.NewPCG(uint64(t.plan.Seed), 0)) }

// Fire returns a step that carries out an event at once, whatever the event's times and triggers are.
// If the event is a kill or pause with a duration, Advance later returns the step that ends it. Call Withhold before Fire.
func (t *Timeline) Fire(e Event, now time.Time, pods []Pod) Step {
	s := Step{At: later(now, t.start), Action: e.Action, For: e.For, Source: "the event", Event: e, Subjects: t.choose(e, pods, t.byHand)}
	if Cuts(e.Action) {
		s.At = s.At.Add(t.networkLead)
	}
	t.apply(s)
	return s
}

// Begin sets time 0 of the timeline, which is also the release of the start barrier.
// That built-in barrier lets programs wait for time 0.
func (t *Timeline) Begin(start time.Time) {
	t.start = start
	t.released[sidecar.StartBarrier] = start
}

// Barriers returns the time of release of each barrier, which is zero until it is known.
func (t *Timeline) Barriers() map[string]time.Time { return maps.Clone(t.released) }

// Rounds returns the last released round of each barrier.
func (t *Timeline) Rounds() map[string]sidecar.Round { return maps.Clone(t.rounds) }

// Advance returns the steps that the runner must hand to the cluster now: the releases of barriers, and the steps of
// events whose time is within their lead. The pods must have the same order in every run, so that a seed gives the same choices.
func (t *Timeline) Advance(now time.Time, pods []Pod) (steps []Step) {
	steps = t.releaseBarriers(now, pods)
	t.triggerEvents(now, pods)
	for i := t.firstDue(now); i >= 0; i = t.firstDue(now) {
		s := t.queue[i]
		t.queue = slices.Delete(t.queue, i, i+1)
		if s.Subjects == nil { // a step of an event, and not the end of a kill or pause
			s.Subjects = t.choose(s.Event, pods, t.random[s.event])
			t.hit[s.event] = t.hit[s.event] || s.Subjects != nil
			if s.Repeats {
				t.schedule(s.event, s.At, true)
			}
		}
		t.apply(s)
		steps = append(steps, s)
	}
	return steps
}

// releaseBarriers releases the next round of each barrier at which enough pods wait, and returns a step for each release.
func (t *Timeline) releaseBarriers(now time.Time, pods []Pod) (steps []Step) {
	for _, name := range slices.Sorted(maps.Keys(t.plan.Barriers)) {
		if t.waiting(name, pods) >= t.plan.Barriers[name] {
			at := now.Add(Lead / 2) // in the future, so that the pods learn of the release first, and go on together
			t.rounds[name] = sidecar.Round{Number: t.rounds[name].Number + 1, At: at}
			t.released[name] = cmp.Or(t.released[name], at)
			steps = append(steps, Step{At: at, Action: Barrier, Subjects: []string{name}})
		}
	}
	return steps
}

// triggerEvents queues the first step of each event whose trigger has occurred since the last call.
// The start of the timeline triggers the events that have neither After nor When.
func (t *Timeline) triggerEvents(now time.Time, pods []Pod) {
	withheld := t.byHand != nil
	if withheld || t.start.IsZero() {
		return
	}
	for i, e := range t.plan.Events {
		_, triggered := t.origin[i]
		origin := t.released[cmp.Or(e.After, sidecar.StartBarrier)]
		if triggered || origin.IsZero() {
			continue
		}
		if e.When != "" {
			sampled := slices.ContainsFunc(pods, func(p Pod) bool { return p.Metrics[e.When].Ever })
			if !sampled {
				continue
			}
			origin = now
		}
		hasTrigger := e.When != "" || e.After != ""
		if Cuts(e.Action) && hasTrigger {
			origin = later(origin, now.Add(Lead-e.At)) // puts the partition at least Lead into the future
		}
		t.origin[i] = later(origin, t.start)
		const repetition = false
		t.schedule(i, t.origin[i].Add(e.At), repetition)
	}
}

// lead returns how long before its time a step gets its pods, and is handed to the cluster. That is normally Lead.
// A metric may change at any moment, so a step that chooses by a metric waits as long as possible: a partition leaves
// only the time that the network needs, and a step for processes leaves no time.
func (t *Timeline) lead(s Step) time.Duration {
	switch {
	case s.Event.Metric == "":
		return Lead
	case Cuts(s.Action):
		return t.networkLead
	}
	return 0
}

// firstDue returns the index of the first step in the queue that is due, or -1. A step is due within its lead.
// Leads differ, so a later step can be due before an earlier step. Only a partition may overtake in that way.
// A step for processes waits for all earlier steps: they must choose from the pods' states before that step, and a pod
// carries out its steps in the order in which it gets them.
func (t *Timeline) firstDue(now time.Time) int {
	for i, s := range t.queue {
		isWithinLead := !s.At.After(now.Add(t.lead(s)))
		if isWithinLead && (i == 0 || Cuts(s.Action)) {
			return i
		}
	}
	return -1
}

// NextChoice returns the next time at which a step chooses its pods by a metric, or zero if no such step is queued.
// If pod is not nil, only the steps that can concern that pod count.
func (t *Timeline) NextChoice(pod *Pod) (next time.Time) {
	for _, s := range t.queue {
		at := s.At.Add(-t.lead(s))
		concernsPod := pod == nil || s.Event.Selects(*pod)
		isEarliest := next.IsZero() || at.Before(next)
		if s.Event.Metric != "" && concernsPod && isEarliest {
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

// schedule queues the next step of event i, unless the event's Until has passed by then.
// For the first step, at is the time at which the event begins. For a repetition, at is the time of the previous step.
func (t *Timeline) schedule(i int, at time.Time, repetition bool) {
	e := t.plan.Events[i]
	if !e.Periodic {
		// The gaps of a Poisson process are exponentially distributed. The gap is 0 for an event that does not repeat.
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

// state returns the state of a pod's programs after the steps so far, as an action:
// Start if the programs run, Kill if they are down, and Pause if they are paused.
func (t *Timeline) state(p Pod) sidecar.Action {
	switch last, ok := t.last[p.ID]; {
	case !ok && t.plan.StartsDown(p):
		return sidecar.Kill
	case !ok || last.Action == sidecar.Restart:
		return sidecar.Start
	default:
		return last.Action
	}
}

// choose returns the subjects of a step of an event: the names of sites for Partition, and otherwise the IDs of pods.
// It picks e.Count of them at random, and returns nil if there are fewer.
func (t *Timeline) choose(e Event, pods []Pod, random *rand.Rand) (subjects []string) {
	for _, p := range pods {
		state := t.state(p)
		// The last sample of a killed or paused program is stale, so only a running pod can match a metric.
		reportsMetric := state == sidecar.Start && p.Metrics[e.Metric].Last
		matchesMetric := e.Metric == "" || reportsMetric
		if !e.Selects(p) || !matchesMetric {
			continue
		}
		switch e.Action {
		case Partition:
			if p.Site != "" && !slices.Contains(subjects, p.Site) {
				subjects = append(subjects, p.Site)
			}
		case Isolate:
			if p.Site != "" { // a pod without a site is outside the Planet
				subjects = append(subjects, p.ID)
			}
		default:
			if !p.Finished && hasEffect(e.Action, state) {
				subjects = append(subjects, p.ID)
			}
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

// hasEffect reports whether an action does anything to programs in a state, which is a result of Timeline.state.
func hasEffect(action, state sidecar.Action) bool {
	switch action {
	case sidecar.Start:
		return state != sidecar.Start
	case sidecar.Pause:
		return state == sidecar.Start
	case sidecar.Kill, sidecar.Restart:
		return state != sidecar.Kill
	}
	return false
}

// apply records the new state of the step's pods, and drops the queued end of each pod's previous kill or pause.
// If the step has a duration, apply queues a start for each pod at the end of that duration.
func (t *Timeline) apply(s Step) {
	if Cuts(s.Action) {
		return
	}
	for _, id := range s.Subjects {
		t.last[id] = s
		// The only queued steps that have subjects are the ends of kills and pauses.
		t.queue = slices.DeleteFunc(t.queue, func(end Step) bool { return slices.Contains(end.Subjects, id) })
		if s.For > 0 {
			t.enqueue(Step{At: s.At.Add(s.For), Action: sidecar.Start, Subjects: []string{id}, Source: s.Source, Optional: true})
		}
	}
}

// Idle reports whether a pod is down or paused at a time. A pod counts as idle only from Lead/2 after the step that stopped it.
// permanently reports that no step will start the pod again.
func (t *Timeline) Idle(p Pod, now time.Time) (idle, permanently bool) {
	if t.state(p) == sidecar.Start || now.Before(t.last[p.ID].At.Add(Lead/2)) {
		return false, false
	}
	// The pod starts again if its kill or pause has a duration, or if a start event for the pod is still to come.
	if t.last[p.ID].For != 0 {
		return true, false
	}
	for i, e := range t.plan.Events {
		if e.Action == sidecar.Start && e.Selects(p) && t.pending(i) != nil {
			return true, false
		}
	}
	return true, true
}

// pending returns the next step of the event with an index, or nil if the event has no further step.
// For an event that has not been triggered, the result is an empty Step, whose At is zero.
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

// Missed describes, at the end of a run, each event that should have taken place and did not, with the cause.
func (t *Timeline) Missed() (all []string) {
	for i, e := range t.plan.Events {
		cause := "the run ended before it; raise spec.duration, or let the Jobs run longer"
		hit, due := t.hit[i]
		switch s := t.pending(i); {
		case due && !hit && e.Every > 0:
			cause = "no pod ever fitted it"
		case s == nil || s.Optional:
			continue // the event is complete, or may repeat beyond the end of the run
		case s.At.IsZero() && e.When != "":
			cause = "no pod wrote a sample of " + e.When + " other than 0"
		case s.At.IsZero() && e.After != "":
			cause = "the barrier " + e.After + " was not released"
		}
		all = append(all, fmt.Sprintf("spec.events[%d] (%s) did not take place: %s", i, e.Action, cause))
	}
	return all
}
