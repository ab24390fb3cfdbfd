package phase

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
)

// Executor runs steps. Hosts work in parallel, and each host runs one step at a time. Its methods must not be called
// concurrently.
type Executor struct {
	// Hosts are the connected machines by their names in the inventory.
	Hosts map[string]host.Host
	// Events receives the events one at a time, from several goroutines, and must not block for long. It may be nil.
	Events func(Event)
	// Warn is told what a rollback leaves in place on purpose, from any goroutine. May be nil.
	Warn func(string)
	// Parallel is how many hosts work at the same time; 0 means 16.
	Parallel int
	// Command is the command that resumes a failed run; empty means kubeinit apply.
	Command string
	// Rollback is the command that rolls a host back; empty means kubeinit reset HOST.
	Rollback string
	// Foreign selects the journal entries of other clusters, which Undo leaves in place. May be nil.
	Foreign func(journal.Transaction) bool

	approved []string   // IDs of the steps that may destroy data
	mu       sync.Mutex // one event at a time
}

// The backoff between two attempts of a step grows by waitStep, up to waitMost.
const (
	waitStep = 2 * time.Second
	waitMost = 15 * time.Second
)

func (e *Executor) parallel() int {
	if e.Parallel > 0 {
		return e.Parallel
	}
	return 16
}

// emit sends an event of a step.
func (e *Executor) emit(s Step, ev Event) {
	if e.Events == nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	ev.Time, ev.Host, ev.Phase, ev.Step = time.Now(), s.Host, s.Phase, s.ID
	e.Events(ev)
}

// Apply runs steps. For each step it inspects the host, records the intent in the journal, makes the change,
// verifies the change and records the completion. A step without changes writes nothing.
//
// A host stops at its first failure, and rolls back the steps of this run that have UndoOnFailure. Other hosts
// continue with the steps whose dependencies are met. The error is that of Result.Err, or says why the run could not
// begin. If ctx ends, Apply returns its cause and rolls nothing back, and the next run resumes.
func (e *Executor) Apply(ctx context.Context, steps []Step) (Result, error) {
	g, err := newGraph(steps, e.Hosts)
	if err != nil {
		return Result{}, err
	}
	r := newRun(e, g)
	for r.start(ctx); r.running > 0; r.start(ctx) {
		r.settle(ctx, <-r.outcomes)
	}
	r.finish(ctx)
	if ctx.Err() != nil {
		return r.result, errors.Join(context.Cause(ctx), r.result.Err())
	}
	return r.result, r.result.Err()
}

// attempt is the work on one step, in a goroutine of its own.
type attempt struct {
	e     *Executor
	step  Step
	lock  *stepLock   // of the run
	out   *StepResult // owned by this attempt until it ends
	log   *journal.Log
	tail  []string // last lines of output
	began bool     // the journal has an intent
}

// lostTries is the number of retries after a lost connection, and lostWait is the first backoff. host.RunUnit has
// its own retries.
const (
	lostTries = 4
	lostWait  = time.Second
)

// retryIfLost calls do again after a lost connection. The failed call may have taken effect, so do must be
// idempotent.
func retryIfLost(ctx context.Context, do func() error) error {
	for n := range lostTries {
		err := do()
		if !errors.Is(err, host.ErrLost) || sleep.For(ctx, lostWait<<n) != nil {
			return err
		}
	}
	return do()
}

// execute does one step on its host. It returns why the step is not done.
func (a *attempt) execute(ctx context.Context) error {
	a.lock.share()
	defer a.lock.release()
	a.out.Began = time.Now()
	defer func() { a.out.Duration = time.Since(a.out.Began) }()
	a.e.emit(a.step, Event{Kind: Started, Text: a.step.Action.String()})
	return retryIfLost(ctx, func() error { return a.once(ctx) })
}

// once inspects the host and makes the step's changes.
func (a *attempt) once(ctx context.Context) (err error) {
	h, action := a.e.Hosts[a.step.Host], a.step.Action
	if a.log == nil {
		if a.log, err = journal.Open(ctx, h); err != nil {
			return err
		}
	}
	changes, err := action.Observe(ctx, h)
	if err != nil {
		return fmt.Errorf("inspect %s: %w", action, err)
	}
	if len(changes) == 0 {
		a.out.State = StateUnchanged
		if a.began { // before the connection broke
			a.out.State = StateDone
		}
		return a.endInterrupted(ctx)
	}
	if !a.began { // after a lost connection, the step destroys only its own partial work
		if err := a.e.checkApproved(a.step, changes); err != nil {
			return err
		}
	}
	if a.step.Exclusive {
		a.lock.upgrade()
		defer a.lock.downgrade()
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	if a.out.Changes == nil {
		a.out.Changes = changes
	}
	intent, err := a.log.Begin(ctx, a.step.ID, action.String(), texts(changes))
	if err != nil {
		return err
	}
	a.began = true
	ctx = journal.With(ctx, intent)
	for {
		a.out.Tries++
		if err = a.try(ctx, h); err == nil || a.out.Tries > a.step.Retry || ctx.Err() != nil || errors.Is(err, host.ErrLost) {
			break
		}
		a.line(fmt.Sprintf("try %d of %d: %v", a.out.Tries, a.step.Retry+1, err))
		if sleep.For(ctx, min(time.Duration(a.out.Tries)*waitStep, waitMost)) != nil {
			break
		}
	}
	if err != nil {
		return err
	}
	a.out.State = StateDone
	return intent.Done(ctx)
}

func (a *attempt) try(ctx context.Context, h host.Host) error {
	if err := a.step.Action.Apply(ctx, h, a.line); err != nil {
		return fmt.Errorf("%s: %w", a.step.Action, err)
	}
	if err := a.step.Action.Verify(ctx, h); err != nil {
		return fmt.Errorf("verify %s: %w", a.step.Action, err)
	}
	return nil
}

// endInterrupted ends the intent of an earlier run that did everything but say so.
func (a *attempt) endInterrupted(ctx context.Context) error {
	if !a.log.Interrupted(a.step.ID) {
		return nil
	}
	intent, err := a.log.Begin(ctx, a.step.ID, "", nil)
	if err != nil {
		return err
	}
	return intent.Done(ctx)
}

// line takes a line of output.
func (a *attempt) line(text string) {
	a.e.mu.Lock()
	a.tail = append(a.tail, text)
	a.tail = a.tail[max(0, len(a.tail)-tailLines):]
	a.e.mu.Unlock()
	a.e.emit(a.step, Event{Kind: Line, Text: text})
}

// lastLines returns the last lines of output.
func (a *attempt) lastLines() []string {
	a.e.mu.Lock()
	defer a.e.mu.Unlock()
	return a.tail
}

func texts(changes []Change) []string {
	var out []string
	for _, c := range changes {
		out = append(out, c.String())
	}
	return out
}
