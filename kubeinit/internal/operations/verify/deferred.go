package verify

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Timeout and poll interval for something that has just started.
const (
	checkTimeout  = 2 * time.Minute
	checkInterval = 2 * time.Second
)

// deferredCheck is a check that can pass only after certain steps, its prerequisites, are done. The check changes
// nothing, so it also runs while kubeinit makes a plan.
//
// For example, the check of a node fails if the node has not joined. While the step that joins the node is pending, that
// failure is expected and is ignored. Once all prerequisites are done, the same failure is an error.
type deferredCheck struct {
	check          checkFunc
	prerequisites  []*watched
	hosts          map[string]host.Host // by name, to observe the prerequisites
	timeout, pause time.Duration        // how long a failing check is repeated, and the pause between two attempts
}

// run repeats the check until it passes, fails permanently or times out. While a prerequisite is not done, a failure is
// expected and run returns nil, so that kubeinit can still make a plan for a broken cluster.
func (p *deferredCheck) run(ctx context.Context, h host.Host) error {
	if p.pending() {
		return ctx.Err() // skip the check, which may be slow
	}
	deadline := kube.NewDeadline(ctx, p.timeout)
	for try := range kube.Attempts(ctx, p.pause) {
		err := p.check(ctx, h)
		// Only a failure of the first attempt raises the question whether the prerequisites are done.
		// Unless ctx has ended, ctx.Err is nil.
		if try == 1 {
			if err == nil || !p.prerequisitesDone(ctx) {
				return ctx.Err()
			}
		}
		if _, permanent := errors.AsType[*permanentError](err); permanent || err == nil {
			return err
		}
		if err := deadline.Check(err); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// prerequisitesDone reports whether all prerequisites are done. During apply they always are, because the step of the
// check waits for them. A plan may not have observed them yet, so prerequisitesDone observes them where necessary.
func (p *deferredCheck) prerequisitesDone(ctx context.Context) bool {
	if p.pending() {
		return false
	}
	for _, w := range p.prerequisites {
		if !w.isDone(ctx, p.hosts[w.step.Host]) {
			return false
		}
	}
	return true
}

// pending reports whether a prerequisite had changes pending when it was last observed. pending asks no host.
func (p *deferredCheck) pending() bool {
	return slices.ContainsFunc(p.prerequisites, (*watched).isPending)
}

// permanentError is a failure that waiting does not fix.
type permanentError struct{ error }

// Unwrap gives the cause.
func (e *permanentError) Unwrap() error { return e.error }

// watched wraps a step's action and records whether it had changes pending when last observed.
// A failed check is expected while changes are pending, and an error otherwise.
type watched struct {
	phase.Action
	step phase.Step // the step with its original action

	mu      sync.Mutex // guards all below, and is not held while the host is asked
	seen    bool       // Observe or Verify has succeeded at least once
	pending bool       // the last of these calls found changes still to be made
}

// watch wraps the action of every step so far in a watched, and returns the wrappers.
func (b *checker) watch() []*watched {
	all := make([]*watched, len(b.steps))
	for i := range b.steps {
		all[i] = &watched{Action: b.steps[i].Action, step: b.steps[i]}
		b.steps[i].Action = all[i]
	}
	return all
}

// Unwrap returns the step's own action.
func (w *watched) Unwrap() phase.Action { return w.Action }

// Observe records whether changes are pending.
func (w *watched) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	changes, err := w.Action.Observe(ctx, h)
	if err == nil {
		w.set(len(changes) > 0)
	}
	return changes, err
}

// Verify records that the step is done.
func (w *watched) Verify(ctx context.Context, h host.Host) error {
	err := w.Action.Verify(ctx, h)
	if err == nil {
		w.set(false)
	}
	return err
}

func (w *watched) set(pending bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen = true
	w.pending = pending
}

func (w *watched) isPending() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.pending
}

// isDone reports whether the step has no changes pending. It observes the step if that has not happened yet. A step that
// cannot be observed counts as not done; the step itself reports the error.
func (w *watched) isDone(ctx context.Context, h host.Host) bool {
	w.mu.Lock()
	seen, pending := w.seen, w.pending
	w.mu.Unlock()
	if seen {
		return !pending
	}
	changes, err := w.Observe(ctx, h)
	return err == nil && len(changes) == 0
}
