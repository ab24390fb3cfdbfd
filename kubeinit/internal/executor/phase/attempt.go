package phase

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
)

// attempt executes one step, including its retries, in a goroutine of its own. It retries at two levels:
//   - After a lost connection, execute starts over with the inspection, because the change may have taken effect.
//   - After any other failure of Apply or Verify, tryWithBackoff repeats these two calls, up to Step.Retry times.
type attempt struct {
	executor *Executor
	step     Step
	lock     *stepLock    // shared by all steps of the run; lets a step with Exclusive run alone
	result   *StepResult  // owned by this attempt until it ends
	journal  *journal.Log // the host's journal; nil until a step of that host opens it
	tail     []string     // last lines of output
	began    bool         // this attempt has recorded its intent in the journal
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

// execute runs the step on its host, and starts over after a lost connection.
func (a *attempt) execute(ctx context.Context) error {
	a.lock.share()
	defer a.lock.release()
	a.result.Began = time.Now()
	defer func() { a.result.Duration = time.Since(a.result.Began) }()
	a.executor.emit(a.step, Event{Kind: Started, Text: a.step.Action.String()})
	return retryIfLost(ctx, func() error { return a.converge(ctx) })
}

// converge inspects the host, and makes the step's changes in a transaction of the journal. It is called again after a
// lost connection.
func (a *attempt) converge(ctx context.Context) (err error) {
	h, action := a.executor.Hosts[a.step.Host], a.step.Action
	if a.journal == nil {
		if a.journal, err = journal.Open(ctx, h); err != nil {
			return err
		}
	}
	changes, err := action.Observe(ctx, h)
	if err != nil {
		return fmt.Errorf("inspect %s: %w", action, err)
	}
	if len(changes) == 0 {
		a.result.State = StateUnchanged
		if a.began { // this attempt made the changes before the connection broke
			a.result.State = StateDone
		}
		return a.endInterrupted(ctx)
	}
	// The approval is checked only before the first change. After a lost connection, the step destroys only its own partial work.
	if !a.began {
		if err := a.executor.checkApproved(a.step, changes); err != nil {
			return err
		}
	}
	if a.step.Exclusive {
		a.lock.upgrade() // waits until no other step runs
		defer a.lock.downgrade()
		if err := ctx.Err(); err != nil { // the run may have been cancelled during the wait
			return err
		}
	}
	if a.result.Changes == nil { // an inspection after a lost connection finds only the remaining changes
		a.result.Changes = changes
	}
	intent, err := a.journal.Begin(ctx, a.step.ID, action.String(), texts(changes))
	if err != nil {
		return err
	}
	a.began = true
	ctx = journal.With(ctx, intent)
	if err := a.tryWithBackoff(ctx, h); err != nil {
		return err
	}
	a.result.State = StateDone
	return intent.Done(ctx)
}

// tryWithBackoff calls try until it succeeds or the step's retries are used up, and returns the last error. It returns
// at once after a lost connection, which execute handles.
func (a *attempt) tryWithBackoff(ctx context.Context, h host.Host) error {
	for {
		a.result.Tries++
		err := a.try(ctx, h)
		if err == nil {
			return nil
		}
		if a.result.Tries > a.step.Retry || ctx.Err() != nil || errors.Is(err, host.ErrLost) {
			return err
		}
		a.logLine(fmt.Sprintf("try %d of %d: %v", a.result.Tries, a.step.Retry+1, err))
		if sleep.For(ctx, min(time.Duration(a.result.Tries)*backoffStep, maxBackoff)) != nil {
			return err
		}
	}
}

// try applies the action once, and verifies the result.
func (a *attempt) try(ctx context.Context, h host.Host) error {
	if err := a.step.Action.Apply(ctx, h, a.logLine); err != nil {
		return fmt.Errorf("%s: %w", a.step.Action, err)
	}
	if err := a.step.Action.Verify(ctx, h); err != nil {
		return fmt.Errorf("verify %s: %w", a.step.Action, err)
	}
	return nil
}

// endInterrupted completes the step's open transaction, if there is one. A run leaves such a transaction when it is
// interrupted after its last change, but before it has written the done line.
func (a *attempt) endInterrupted(ctx context.Context) error {
	if !a.journal.Interrupted(a.step.ID) {
		return nil
	}
	// Begin resumes the open transaction, so it needs no title and no changes.
	intent, err := a.journal.Begin(ctx, a.step.ID, "", nil)
	if err != nil {
		return err
	}
	return intent.Done(ctx)
}

// logLine emits a line of the step's output as an event, and keeps the last lines for the report of a failure.
func (a *attempt) logLine(text string) {
	a.executor.mu.Lock()
	a.tail = append(a.tail, text)
	a.tail = a.tail[max(0, len(a.tail)-tailLines):]
	a.executor.mu.Unlock()
	a.executor.emit(a.step, Event{Kind: Line, Text: text})
}

// lastLines returns the last lines of output.
func (a *attempt) lastLines() []string {
	a.executor.mu.Lock()
	defer a.executor.mu.Unlock()
	return a.tail
}

func texts(changes []Change) []string {
	var out []string
	for _, c := range changes {
		out = append(out, c.String())
	}
	return out
}

// The backoff between two tries of a step grows by backoffStep, up to maxBackoff.
const (
	backoffStep = 2 * time.Second
	maxBackoff  = 15 * time.Second
)
