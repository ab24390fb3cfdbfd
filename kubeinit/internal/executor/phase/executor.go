package phase

import (
	"context"
	"errors"
	"sync"
	"time"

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
	// Warn receives a message for each thing that a rollback deliberately leaves in place, from any goroutine. It may be nil.
	Warn func(string)
	// Parallel is how many hosts work at the same time; 0 means 16.
	Parallel int
	// Command and Rollback appear in the advice after a failure.
	// Command is the command that resumes a failed run; empty means kubeinit apply.
	Command string
	// Rollback is the command that rolls a host back; empty means kubeinit reset -f FILE HOST.
	Rollback string
	// Foreign selects the transactions that other clusters have made on a shared gateway. Undo leaves those transactions
	// in place. Foreign may be nil.
	Foreign func(journal.Transaction) bool

	approved []string   // IDs of the steps that may destroy data
	mu       sync.Mutex // serialises the calls of Events, and guards attempt.tail
}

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
	r.start(ctx)
	// Each step or rollback that ends may allow further steps to start.
	for r.running > 0 {
		r.settle(ctx, <-r.outcomes)
		r.start(ctx)
	}
	r.finish(ctx)
	if ctx.Err() != nil {
		return r.result, errors.Join(context.Cause(ctx), r.result.Err())
	}
	return r.result, r.result.Err()
}
