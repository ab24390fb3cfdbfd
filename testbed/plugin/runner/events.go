package runner

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// The runner hands each step of the timeline to the cluster, normally ahead of its time, and later checks that it took place.
// A partition goes into the Planet's spec, and has taken place when the Planet's status shows that generation as in effect.
// A step for processes goes to each pod as an order, and has taken place when the pod's journal lists the order.

// maxLateness is how long after its time an event may take place.
const maxLateness = time.Second

// issued is a step that has been handed to the cluster. A step for processes gives one issued for each of its pods.
type issued struct {
	timeline.Step
	took func() (at time.Time, ok bool) // when the step took place; ok is false until that has been seen
}

// now returns the time on the nodes. Their clocks are synchronised with each other, but maybe not with this machine.
func (w *watcher) now() time.Time { return time.Now().Add(w.ahead) }

// readClocks sets the offset of the nodes' clocks to the median of the offsets that the pods' streams show.
// It is called only until the timeline starts, so the offset is fixed from then on.
func (w *watcher) readClocks() {
	var all []time.Duration
	for _, m := range w.current {
		m.mu.Lock()
		if m.hasFrame {
			all = append(all, m.ahead)
		}
		m.mu.Unlock()
	}
	slices.Sort(all)
	if len(all) > 0 {
		w.ahead = all[len(all)/2]
	}
}

// connected reports whether each stream that has been started has delivered a first message (a frame) from its pod.
func (w *watcher) connected() bool {
	return !slices.ContainsFunc(w.current, func(m *member) bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.streamed != nil && !m.hasFrame
	})
}

// states returns the pods that exist, in the form that the timeline takes.
func (w *watcher) states() (pods []timeline.Pod) {
	for _, m := range w.current {
		pods = append(pods, m.state())
	}
	return pods
}

// advance starts the timeline once the workload is ready, and hands the steps that are due to the cluster.
// It also tells each pod when the barriers are released, and when an event next chooses its pods by their samples,
// so that the pod sends its samples without delay at that time. Version v1alpha1 has no such timeline.
func (w *watcher) advance(ctx context.Context) error {
	if !w.Experiment.Judged {
		return nil
	}
	if w.start.IsZero() {
		w.readClocks()
		planetInEffect := w.run.Planet == nil || !w.planet.status.StartTime.IsZero()
		if w.ready != 0 && w.connected() && planetInEffect {
			if err := w.startTimeline(ctx); err != nil {
				return err
			}
		}
	}
	// When the watch begins again, the list of pods is incomplete for a moment, which would change the choice of pods.
	// An incomplete list therefore counts only after half a second.
	listComplete := len(w.current) >= w.run.Pods()
	if listComplete || time.Since(w.updated) > time.Second/2 {
		for _, s := range w.timeline.Advance(w.now(), w.states()) {
			w.issue(ctx, s)
		}
	}
	w.checkChoices()
	barriers := w.barriers()
	rounds := w.timeline.Rounds()
	for _, m := range w.current {
		m.updateControl(func(c *sidecar.Control) {
			c.Barriers = barriers
			c.Rounds = rounds
			c.Choice = w.timeline.NextChoice(&m.identity)
		})
	}
	return nil
}

// startTimeline sets the start of the timeline to timeline.Lead from now, and passes that time to the Planet.
func (w *watcher) startTimeline(ctx context.Context) error {
	w.start = w.now().Add(timeline.Lead).Truncate(time.Millisecond)
	w.timeline.Begin(w.start)
	for _, m := range w.current {
		m.earlyRestarts = startUpRestarts(m.pod)
	}
	if err := w.planet.begin(ctx, w.start); err != nil {
		return err
	}
	w.printf("  all %d pods are ready, and the timeline starts", w.run.Pods())
	return nil
}

// nextChoice returns a channel that fires when the timeline next chooses pods by a metric, or nil if no such choice is queued.
func (w *watcher) nextChoice() <-chan time.Time {
	if at := w.timeline.NextChoice(nil); !at.IsZero() {
		// A choice can be overdue while advance waits for a complete list of pods. The minimum avoids a busy loop.
		return time.After(max(at.Sub(w.now()), 5*time.Millisecond))
	}
	return nil
}

// checkChoices checks the partitions whose pods were chosen by a metric, such as a partition of the leader.
// The cluster needs to know those pods ahead of time, so another pod may become the leader after the choice.
// If the metric is 0 in all chosen pods just before the partition, the run gets a finding.
func (w *watcher) checkChoices() {
	const before = 200 * time.Millisecond // the partition itself may change the metric
	w.unchecked = slices.DeleteFunc(w.unchecked, func(s timeline.Step) bool {
		if w.now().Before(s.At.Add(-before)) {
			return false // too early; the step stays in w.unchecked
		}
		if !slices.ContainsFunc(w.states(), func(p timeline.Pod) bool { return s.Hits(p) && p.Metrics[s.Event.Metric].Last }) {
			w.record.AddFinding(manifest.Event, "%s (partition at %.1f s) missed its target: %s had become 0 in %s after the choice",
				s.Source, s.At.Sub(w.start).Seconds(), s.Event.Metric, strings.Join(s.Subjects, " "))
		}
		return true
	})
}

// barriers returns the release times of the barriers for a sidecar.Control. Version v1alpha1 has no barriers.
func (w *watcher) barriers() map[string]time.Time {
	if !w.Experiment.Judged {
		return nil
	}
	return w.timeline.Barriers()
}

// issue hands a step to the cluster, and adds it to w.issued. A step without subjects only gives a note or a finding.
// For a barrier there is nothing to hand over, because advance tells the pods about all releases.
func (w *watcher) issue(ctx context.Context, s timeline.Step) {
	if len(s.Subjects) > 0 && !w.start.IsZero() {
		w.printf("  %.1f s: %s %s", s.At.Sub(w.start).Seconds(), s.Action, strings.Join(s.Subjects, " "))
	}
	switch {
	case len(s.Subjects) == 0 && s.Repeats:
		w.record.Note("%s (%s) was skipped at times when too few running pods fitted it", s.Source, s.Action)
	case len(s.Subjects) == 0:
		w.record.AddFinding(manifest.Event, "%s (%s) did not take place at %.1f s: too few pods fit it; they may be down, or have finished",
			s.Source, s.Action, s.At.Sub(w.start).Seconds())
	case s.Action == timeline.Barrier:
		w.issued = append(w.issued, issued{s, func() (time.Time, bool) { return s.At, true }})
	case timeline.Cuts(s.Action):
		w.issuePartition(ctx, s)
	default:
		w.issueOrders(s)
	}
}

// issuePartition adds the partition of a step to the Planet.
func (w *watcher) issuePartition(ctx context.Context, s timeline.Step) {
	p := planetapi.Partition{At: s.At.Sub(w.start).Round(time.Millisecond).String(), Direction: s.Event.Direction}
	if s.Event.Metric != "" {
		w.unchecked = append(w.unchecked, s)
	}
	if s.Action == timeline.Isolate {
		p.Pods = s.Subjects
	} else {
		p.Sites = s.Subjects
	}
	if s.For > 0 {
		p.For = s.For.String()
	}
	if generation, err := w.planet.partition(ctx, p); err != nil {
		w.record.AddFinding(manifest.Event, "%s (partition) did not take place: %v", s.Source, err)
	} else {
		w.issued = append(w.issued, issued{s, func() (time.Time, bool) { return w.planet.appliedAt(generation) }})
	}
}

// issueOrders gives each pod of a step an order for its supervisors.
func (w *watcher) issueOrders(s timeline.Step) {
	for _, m := range w.current {
		if !slices.Contains(s.Subjects, m.identity.ID) {
			continue
		}
		var number int // of the order, from 1
		m.updateControl(func(c *sidecar.Control) {
			c.Orders = append(c.Orders, sidecar.Order{At: s.At, Action: s.Action})
			number = len(c.Orders)
		})
		forPod := s
		forPod.Subjects = []string{m.identity.ID}
		w.issued = append(w.issued, issued{forPod, func() (time.Time, bool) { return m.carriedOut(number) }})
	}
}

// carriedOut returns when the pod began the order with a number, by its journal. ok is false if the journal lacks the order.
func (m *member) carriedOut(order int) (at time.Time, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.entries {
		if e.Order == order {
			return e.Time, true
		}
	}
	return at, false
}

// judgeEvents records the events that took place, and adds a finding for each event that did not take place or was late.
// The streams must have ended.
func (w *watcher) judgeEvents() {
	if !w.Experiment.Judged {
		return
	}
	for _, message := range append(w.timeline.Waiting(w.states()), w.timeline.Missed()...) {
		w.record.AddFinding(manifest.Event, "%s", message)
	}
	for _, s := range w.issued {
		at, seen := s.took()
		subject := strings.Join(s.Subjects, " ")
		name := fmt.Sprintf("%s (%s %s at %.1f s)", s.Source, s.Action, subject, s.At.Sub(w.start).Seconds())
		stillAwaited := !seen && s.At.Add(maxLateness).After(w.end) // the step could still have been on time when the run ended
		switch {
		case s.Action == timeline.Barrier:
		// A released barrier is recorded without a check.
		case s.At.After(w.end) || stillAwaited:
			if !s.Optional {
				w.record.AddFinding(manifest.Event, "%s did not take place: the run ended before it; raise spec.duration, or let the Jobs run longer",
					name)
			}
			continue
		case !seen:
			w.record.AddFinding(manifest.Event, "%s was not seen to take place", name)
			continue
		case at.Sub(s.At) > maxLateness:
			w.record.AddFinding(manifest.Event, "%s was %.1f s late", name, at.Sub(s.At).Seconds())
		}
		if s.Event.TimeTo != "" {
			w.addStopwatch(s.Step, at)
		}
		if !timeline.Cuts(s.Action) { // planetState.judge has recorded the partitions
			w.record.Events = append(w.record.Events, planetapi.Event{
				AtSeconds: at.Sub(w.start).Round(time.Millisecond).Seconds(), ForSeconds: s.For.Seconds(),
				Kind: string(s.Action), Subject: subject,
			})
		}
	}
	slices.SortStableFunc(w.record.Events, func(a, b planetapi.Event) int { return cmp.Compare(a.AtSeconds, b.AtSeconds) })
}

// addStopwatch adds a results.Stopwatch, which measures the time from a step to the next sample of the event's metric TimeTo.
// took is when the step took place. The pods of one step share a stopwatch, which starts with the earliest of those pods.
func (w *watcher) addStopwatch(s timeline.Step, took time.Time) {
	if timeline.Cuts(s.Action) { // the agents apply a partition at its time, and report that earlier or later
		took = s.At
	}
	at := took.Sub(w.start).Seconds()
	key := stopwatchKey{s.Source, s.At}
	if w.stopwatches[key] == nil {
		w.stopwatches[key] = &results.Stopwatch{Metric: s.Event.TimeTo, AtSeconds: at, ForSeconds: s.For.Seconds()}
		w.record.Stopwatches = append(w.record.Stopwatches, w.stopwatches[key])
	}
	watch := w.stopwatches[key]
	watch.AtSeconds = min(watch.AtSeconds, at)
	// A pod that is cut off may go on reporting, as a deposed leader does. The pods that a partition or a step with a duration
	// hits therefore cannot stop the stopwatch while the step lasts.
	for _, m := range w.members {
		if s.Hits(m.identity) && (s.For > 0 || timeline.Cuts(s.Action)) {
			watch.Except = append(watch.Except, m.name)
		}
	}
}

// stopwatchKey identifies a step of an event.
type stopwatchKey struct {
	source string
	at     time.Time
}
