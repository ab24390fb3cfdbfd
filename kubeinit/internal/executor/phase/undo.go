package phase

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
)

// Undo rolls back the journals of the named hosts in parallel, each from its newest transaction. The action of the
// matching step in steps rolls a transaction back. If steps lacks that step, Undo restores the states that the journal
// has saved. That is enough for the general actions of package action, such as files, units and packages.
//
// A host stops at the first failed rollback, because that transaction may depend on older transactions. The journal
// itself stays; journal.Log.End removes it.
func (e *Executor) Undo(ctx context.Context, steps []Step, hosts []string) (Result, error) {
	for _, name := range hosts {
		if e.Hosts[name] == nil {
			return Result{}, fmt.Errorf("host %s is not connected", name)
		}
	}
	byID := map[string]Step{}
	for _, s := range steps {
		byID[s.ID] = s
	}
	began := time.Now()
	parts := make([]Result, len(hosts))
	slots := make(chan struct{}, e.parallel())
	var wg sync.WaitGroup
	for n, name := range hosts {
		wg.Go(func() { // ends with the host's rollback or with ctx
			slots <- struct{}{}
			defer func() { <-slots }()
			e.undoHost(ctx, e.Hosts[name], byID, &parts[n])
		})
	}
	wg.Wait()
	all := Result{Began: began, Duration: time.Since(began)}
	for _, p := range parts {
		all.Steps = append(all.Steps, p.Steps...)
		all.Failures = append(all.Failures, p.Failures...)
	}
	if ctx.Err() != nil {
		return all, errors.Join(context.Cause(ctx), all.Err())
	}
	return all, all.Err()
}

// undoHost rolls back all transactions of one host.
func (e *Executor) undoHost(ctx context.Context, h host.Host, byID map[string]Step, r *Result) {
	var log *journal.Log
	err := retryIfLost(ctx, func() (err error) {
		log, err = e.openForUndo(ctx, h)
		return err
	})
	if err != nil {
		r.Failures = append(r.Failures, e.newFailure(Step{ID: "journal", Host: h.Name()}, err, nil))
		return
	}
	for _, tx := range e.toUndo(log) {
		s, known := byID[tx.Step]
		if !known {
			s = Step{ID: tx.Step, Host: h.Name(), Action: journalOnly(tx.Action)}
			if phase, _, found := strings.Cut(tx.Step, "/"); found && slices.Contains(Order, Name(phase)) {
				s.Phase = Name(phase)
			}
		}
		out := StepResult{ID: s.ID, Phase: s.Phase, Host: s.Host, Action: tx.Action, State: StateUndone, Began: time.Now()}
		err := e.undoStep(ctx, log, s)
		out.Duration = time.Since(out.Began)
		if err != nil {
			out.State, out.Reason = StateUndoFailed, err.Error()
			r.Failures = append(r.Failures, e.newFailure(s, err, nil))
		}
		r.Steps = append(r.Steps, out)
		if err != nil {
			return
		}
	}
}

// openForUndo reads the journal of a host. It refuses a journal whose steps were all written for another host name,
// because a wrong SSH address may have led to that other host. The IDs in its journal would match none of this host's
// steps, so the rollback would skip the safety checks of the actions.
func (e *Executor) openForUndo(ctx context.Context, h host.Host) (*journal.Log, error) {
	log, err := journal.Open(ctx, h)
	if err != nil {
		return nil, err
	}
	transactions := slices.DeleteFunc(e.toUndo(log), func(tx journal.Transaction) bool { return tx.Host() == "" })
	hasOwnName := slices.ContainsFunc(transactions, func(tx journal.Transaction) bool { return tx.Host() == h.Name() })
	if len(transactions) > 0 && !hasOwnName {
		return nil, cli.Faults(cli.Hint(fmt.Errorf("%s leads to the machine that kubeinit set up as %s", h.Name(), transactions[0].Host()),
			fmt.Sprintf("correct the SSH address of %s in the inventory; if the host was renamed, reset it under the name %s", h.Name(), transactions[0].Host())))
	}
	return log, nil
}

// toUndo returns the transactions that are not rolled back yet, the newest first. It omits those of other clusters.
func (e *Executor) toUndo(log *journal.Log) []journal.Transaction {
	return slices.DeleteFunc(log.ToUndo(), func(tx journal.Transaction) bool { return e.Foreign != nil && e.Foreign(tx) })
}

// undoStep rolls back the newest transaction of a step, and records the rollback in the journal.
func (e *Executor) undoStep(ctx context.Context, log *journal.Log, s Step) error {
	began := time.Now()
	err := e.undoNewest(ctx, log, s)
	if err != nil {
		e.emit(s, Event{Kind: Failed, Text: "roll back: " + err.Error(), Duration: time.Since(began)})
		return err
	}
	e.emit(s, Event{Kind: Undone, Text: s.Action.String(), Duration: time.Since(began)})
	return nil
}

// undoNewest is undoStep without the events.
func (e *Executor) undoNewest(ctx context.Context, log *journal.Log, s Step) error {
	for _, tx := range e.toUndo(log) {
		if tx.Step != s.ID {
			continue
		}
		intent := log.Resume(tx)
		intent.Warn = e.Warn
		return retryIfLost(ctx, func() error {
			if err := s.Action.Undo(journal.With(ctx, intent), e.Hosts[s.Host]); err != nil {
				return fmt.Errorf("roll back %s: %w", s.Action, err)
			}
			return intent.Undone(ctx)
		})
	}
	return errors.New("the journal has no entry for it")
}

// journalOnly is the action of a step that is known only from the journal. It supports only Undo.
type journalOnly string

func (j journalOnly) String() string { return string(j) }

func (j journalOnly) Observe(context.Context, host.Host) ([]Change, error) { return nil, nil }

func (j journalOnly) Apply(context.Context, host.Host, func(string)) error {
	return errors.New("this step is known only from the journal")
}

func (j journalOnly) Verify(context.Context, host.Host) error { return nil }

// Undo restores the state that the journal saved.
func (j journalOnly) Undo(ctx context.Context, _ host.Host) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	return intent.Restore(ctx)
}
