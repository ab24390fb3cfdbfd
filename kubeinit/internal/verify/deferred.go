package verify

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// How long something that was just begun may take, and the pause between looks.
const (
	checkTimeout  = 2 * time.Minute
	checkInterval = 2 * time.Second
)

// deferredCheck is a look at what works only once the steps are done that it is about.
// Observing it never changes anything; a plan looks as well.
type deferredCheck struct {
	check       func(context.Context, host.Host) error
	on          []*watched
	hosts       map[string]host.Host
	wait, pause time.Duration
}

// run returns why it does not work, if it should: nothing as long as a step
// is still to be done, so that a plan can be made for what is broken.
func (p *deferredCheck) run(ctx context.Context, h host.Host) error {
	if p.pending() {
		return ctx.Err() // whatever a look, which may take long, would say
	}
	err := p.check(ctx, h)
	if err == nil || !p.due(ctx) {
		return ctx.Err()
	}
	began := time.Now()
	for time.Since(began) < p.wait {
		if _, hopeless := errors.AsType[*permanentError](err); hopeless {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(p.pause):
		}
		if err = p.check(ctx, h); err == nil {
			return nil
		}
	}
	return fmt.Errorf("not within %v: %w", p.wait, err)
}

// due reports whether every step is done that the proof is about. An execution
// has done them before, since they are its needs; a plan may not even have looked.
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

// permanentError is what does not become better by waiting.
type permanentError struct{ error }

// Unwrap gives the cause.
func (e *permanentError) Unwrap() error { return e.error }

// watched is the action of a step, which remembers in this run whether there was
// something to do when it was looked at last. Proofs want to know: in a plan what
// is broken is to be repaired, in an execution it is a failure.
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

// Observe looks.
func (w *watched) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	changes, err := w.Action.Observe(ctx, h)
	if err == nil {
		w.set(len(changes) > 0)
	}
	return changes, err
}

// Verify looks after Apply.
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

// isDone looks if nobody has. What cannot be looked at is not done; the step
// itself says why.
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
