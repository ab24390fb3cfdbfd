package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/live"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Up starts the pods of the first combination, and leaves them running until ctx ends. It measures nothing, and the events
// wait for the user. At the start of the timeline, Up calls ready with the names of all pods, and of the pods that have crashed.
func (r *Runner) Up(ctx context.Context, ready func(pods, crashed []string)) (err error) {
	r.Experiment.Judged = true // the timeline waits for the pods
	record := results.Record{Combination: 1, Repetition: 1, Parameters: r.Experiment.Combinations()[0]}
	c, err := r.Backend.Describe(ctx)
	if err != nil {
		return err
	}
	run, err := r.render(record)
	if err != nil {
		return err
	}
	run.Captures = nil // there are no results
	objects, err := r.Backend.Prepare(ctx, r.Directory.State.ID, run)
	if err != nil {
		return err
	}
	defer func() {
		_, cleanErr := Clean(context.WithoutCancel(ctx), r.Backend, r.Directory)
		err = errors.Join(err, cleanErr)
	}()
	files, err := r.Directory.Start()
	if err != nil {
		return err
	}
	w := newWatcher(r, objects, run, &record, files, timeline.New(run.Plan, c.NetworkLead))
	w.timeline.Withhold()
	w.byHand = &byHand{ready: ready, requests: make(chan *firing)}
	defer w.background.Wait()
	streams, cancel := context.WithCancel(ctx)
	defer cancel()
	detach := w.attach(w.byHand.fire)
	defer detach()
	if err := w.createAndWait(streams); ctx.Err() == nil { // the end of ctx is the normal end of Up
		return err
	}
	return nil
}

// attach lets the user's other commands reach the run, until detach is called. fire carries out the user's events, and
// is nil in a run that is measured.
func (w *watcher) attach(fire func(context.Context, live.Event) (string, error)) (detach func()) {
	inspector, ok := w.objects.(backend.Inspector)
	if !ok || w.Live == nil {
		return func() {}
	}
	return w.Live.Attach(live.Run{Inspector: inspector, Fire: fire})
}

// byHand is the state of a run that Up has started, in which the user fires the events.
// byHand.fire passes each request to the watcher's loop, where watcher.fire issues it and attendUser answers it.
type byHand struct {
	ready    func(pods, crashed []string) // the callback of Up; nil once it has been called
	requests chan *firing
	pending  []*firing // issued, and not yet seen to take place
}

// firing is an event that the user waits for.
type firing struct {
	event  live.Event
	result chan error // gets nil when the event has taken place, or else the reason why it has not

	step   timeline.Step
	parts  []issued // what issue has handed to the cluster for the step
	exited []string // the pods whose exited containers the event has started again
}

// fire passes an event to the watcher's loop, and waits until the event has taken place.
// It returns the action and its subjects, as a text for the user.
func (h *byHand) fire(ctx context.Context, event live.Event) (string, error) {
	f := &firing{event: event, result: make(chan error, 1)}
	select {
	case h.requests <- f:
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
	select {
	case err := <-f.result:
		return fmt.Sprint(f.step.Action, " ", strings.Join(slices.Concat(f.exited, f.step.Subjects), " ")), err
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

// firings returns the channel of the user's events. In a run that is measured, that is nil, and so never delivers.
func (w *watcher) firings() <-chan *firing {
	if w.byHand == nil {
		return nil
	}
	return w.byHand.requests
}

// fire issues an event of the user, and leaves the answer to attendUser.
// It answers at once if the event is refused, or if starting exited containers was all that the event had to do.
func (w *watcher) fire(ctx context.Context, f *firing) {
	event, err := w.eventOf(f.event)
	if err != nil {
		f.result <- err
		return
	}
	pods := w.states()
	exited, err := w.startExited(ctx, event)
	if err != nil {
		f.result <- err
		return
	}
	// The pods that startExited has started need no order.
	pods = slices.DeleteFunc(pods, func(p timeline.Pod) bool { return slices.Contains(exited, p.ID) })
	f.step = w.timeline.Fire(event, w.now(), pods)
	f.exited = exited
	isOnOtherSide := func(p timeline.Pod) bool { return p.Site != "" && !f.step.Hits(p) }
	needsNoOrder := len(f.step.Subjects) == 0 && len(exited) > 0
	separatesNoPods := timeline.Cuts(event.Action) && !slices.ContainsFunc(pods, isOnOtherSide)
	switch {
	case needsNoOrder:
		f.result <- nil
		return
	case len(f.step.Subjects) == 0:
		f.result <- errors.New("no pod fits the event; check the name, and whether the pod is running or down")
		return
	case separatesNoPods:
		f.result <- errors.New("the partition would separate no pods, because it has all pods on one side; name a single pod")
		return
	}
	// Up writes no record, so both lists can be emptied to learn what issue adds for this step.
	w.issued, w.record.Findings = nil, nil
	w.issue(ctx, f.step)
	f.parts = w.issued
	if len(w.record.Findings) > 0 {
		f.result <- errors.New(w.record.Findings[0].Message)
		return
	}
	w.byHand.pending = append(w.byHand.pending, f)
}

// startExited applies a start or a restart to the pods whose containers have exited, and returns those pods.
// Such a container has no supervisor that could take an order, so the back end starts it. Only the local back end,
// which is an Inspector, can do that. An event that chooses its pods by a metric or at random is left to the timeline.
func (w *watcher) startExited(ctx context.Context, e timeline.Event) (started []string, _ error) {
	inspector, ok := w.objects.(backend.Inspector)
	startsPrograms := e.Action == sidecar.Start || e.Action == sidecar.Restart
	choosesPods := e.Metric != "" || e.Count > 0
	if !ok || !startsPrograms || choosesPods {
		return nil, nil
	}
	for _, m := range w.current {
		if e.Selects(m.identity) && m.isDown() {
			if err := inspector.StartExited(ctx, m.podName); err != nil {
				return nil, err
			}
			started = append(started, m.identity.ID)
		}
	}
	return started, nil
}

// hasStarted reports whether the pod has passed its init containers.
func (m *member) hasStarted() bool { return m.pod.Status.Phase == "Running" }

// isDown reports whether a container has exited, and is not restarted at once.
func (m *member) isDown() bool {
	return slices.ContainsFunc(m.pod.Status.ContainerStatuses, func(s kubeobj.ContainerStatus) bool {
		exit := s.State.Terminated
		if exit == nil {
			return false
		}
		completed := m.workload.Finishes && exit.ExitCode == 0
		inBackOff := s.RestartCount > 0 // only the first restart comes at once
		return completed || inBackOff || m.pod.Spec.RestartPolicy == "Never"
	})
}

// eventOf turns a request of the user into an event, and refuses an event that the run cannot carry out.
// A request has either the index of an entry of spec.events, or an action and its pods.
func (w *watcher) eventOf(asked live.Event) (e timeline.Event, _ error) {
	planned := w.run.Plan.Events
	switch {
	case asked.Index == nil && asked.Action == timeline.Partition:
		e = timeline.Event{Action: timeline.Isolate, Pods: asked.Pods} // cuts off only the named pods, and not their sites
	case asked.Index == nil:
		e = timeline.Event{Action: asked.Action, Pods: asked.Pods}
	case *asked.Index < 0 || *asked.Index >= len(planned):
		return e, fmt.Errorf("spec.events has %d events, which count from 0", len(planned))
	default:
		e = planned[*asked.Index]
	}
	e.For, e.Direction = cmp.Or(asked.For, e.For), cmp.Or(asked.Direction, e.Direction)
	switch cuts := timeline.Cuts(e.Action); {
	case w.start.IsZero():
		return e, errors.New("the pods are not ready yet")
	case cuts && w.run.Planet == nil:
		return e, errors.New("a partition needs a Planet, and the experiment has none")
	case !cuts && !w.Experiment.Sidecar:
		return e, errors.New("this event needs the sidecar")
	case !cuts && e.Direction != "":
		return e, errors.New("only a partition has a direction")
	case e.For > 0 && (e.Action == sidecar.Start || e.Action == sidecar.Restart):
		return e, errors.New("only kill, pause and partition have a duration")
	}
	return e, nil
}

// firingTimeout is how long the user waits for an event. The event may have to wait for an earlier restart of the pod,
// so the timeout exceeds the default grace period of 30 s.
const firingTimeout = 40 * time.Second

// attendUser tells the user that the pods are ready, and which events have taken place.
// It returns errTimeout if the timeline has not started within the experiment's Timeout.
func (w *watcher) attendUser() error {
	h := w.byHand
	if w.start.IsZero() && time.Since(w.began) > w.Experiment.Timeout {
		return errTimeout
	}
	timelineRuns := !w.start.IsZero() && w.now().After(w.start)
	if h.ready != nil && timelineRuns {
		var names, crashed []string
		for _, m := range w.current {
			names = append(names, m.podName)
			if m.isDown() && !m.finished() {
				crashed = append(crashed, m.podName)
			}
		}
		h.ready(names, crashed)
		h.ready = nil
	}
	h.pending = slices.DeleteFunc(h.pending, w.answer)
	return nil
}

// answer sends the result of a firing that has taken place or has timed out, and reports whether it has sent a result.
func (w *watcher) answer(f *firing) (answered bool) {
	waits := w.now().Before(f.step.At) || slices.ContainsFunc(f.parts, func(part issued) bool {
		_, ok := part.took()
		return !ok
	})
	switch {
	case !waits:
		f.result <- nil
	case w.now().Sub(f.step.At) > firingTimeout:
		f.result <- errors.New("the event was not seen to take place; its containers must run, and have a supervisor")
	default:
		return false
	}
	return true
}
