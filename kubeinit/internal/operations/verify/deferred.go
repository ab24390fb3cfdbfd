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

// deferredCheck is a check that can pass only after certain steps are done. It changes
// nothing, so a plan runs it too.
type deferredCheck struct {
	check       func(context.Context, host.Host) error
	on          []*watched
	hosts       map[string]host.Host
	wait, pause time.Duration
}

// run returns the check's error, or nil while a step is pending, so that a broken cluster can
// still be planned.
func (p *deferredCheck) run(ctx context.Context, h host.Host) error {
	if p.pending() {
		return ctx.Err() // skip the check, which may be slow
	}
	deadline := kube.NewDeadline(ctx, p.wait)
	for try := range kube.Attempts(ctx, p.pause) {
		err := p.check(ctx, h)
		if try == 1 && (err == nil || !p.due(ctx)) {
			return ctx.Err()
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

// due reports whether all relevant steps are done. During apply they are, as the check needs
// them; a plan may not have observed them yet.
func (p *deferredCheck) due(ctx context.Context) bool {
	if p.pending() {
		return false
	}
	for _, w := range p.on {
		if !w.isDone(ctx, p.hosts[w.step.Host]) {
			return false
		}
	}
	return true
}

// pending reports whether a step is known that is still to be done.
func (p *deferredCheck) pending() bool { return slices.ContainsFunc(p.on, (*watched).isPending) }

// permanentError is a failure that waiting does not fix.
type permanentError struct{ error }

// Unwrap gives the cause.
func (e *permanentError) Unwrap() error { return e.error }

// watched wraps a step's action and records whether it had changes pending when last observed.
// A failed check is expected while changes are pending, and an error otherwise.
type watched struct {
	phase.Action
	step phase.Step // as it was

	mu      sync.Mutex // guards all below, and is not held while the host is asked
	seen    bool
	pending bool
}

// watch watches all steps that there are.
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

func (w *watched) set(open bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen, w.pending = true, open
}

func (w *watched) isPending() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.pending
}

// isDone observes the step if that has not happened yet. A step that cannot be observed is not
// done; it reports its own error.
func (w *watched) isDone(ctx context.Context, h host.Host) bool {
	w.mu.Lock()
	seen, open := w.seen, w.pending
	w.mu.Unlock()
	if seen {
		return !open
	}
	changes, err := w.Observe(ctx, h)
	return err == nil && len(changes) == 0
}
