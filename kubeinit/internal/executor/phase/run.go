package phase

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
)

// run is the scheduler of one call of Apply. Only the goroutine of Apply changes its fields.
//
// Apply alternates between start, which starts a goroutine for each step that is ready, and settle, which handles the
// next outcome of such a goroutine. After a failure, the host's rollback also runs in a goroutine and sends an outcome.
// Steps are identified by their index, which is the same in graph.steps and in result.Steps. The State of a step is
// empty until the step is settled.
type run struct {
	executor *Executor
	graph    *graph
	result   Result
	hosts    map[string]*hostRun
	phases   map[Name]*phaseRun
	running  int       // the number of steps and rollbacks whose outcome is outstanding
	lock     *stepLock // lets a step with Exclusive run alone
	outcomes chan outcome
}

// hostRun is a host during an execution.
type hostRun struct {
	journal *journal.Log // nil until the first step
	busy    bool         // a step or a rollback is running on the host
	stopped string       // the ID of the step that failed; empty if none did
	done    []int        // the steps that changed the host, in order
}

// phaseRun is a phase during an execution.
type phaseRun struct {
	left  int // steps that are not settled
	index int // the index in Result.Phases; -1 until the phase begins
}

// outcome reports the end of a step, or the end of a host's rollback.
type outcome struct {
	// step is the step that ended, or the step whose failure caused the rollback.
	step    int
	attempt *attempt
	err     error
	journal *journal.Log

	isRollback bool     // this is the outcome of a rollback, and the fields below apply
	failure    *Failure // includes the steps that were rolled back
	notUndone  []int    // the steps whose rollback failed
}

func newRun(e *Executor, g *graph) *run {
	r := &run{
		executor: e, graph: g, lock: newStepLock(), hosts: map[string]*hostRun{}, phases: map[Name]*phaseRun{},
		outcomes: make(chan outcome), result: Result{Began: time.Now(), Steps: make([]StepResult, len(g.steps))},
	}
	for i, s := range g.steps {
		r.result.Steps[i] = StepResult{ID: s.ID, Phase: s.Phase, Host: s.Host, Action: s.Action.String()}
		if r.hosts[s.Host] == nil {
			r.hosts[s.Host] = &hostRun{}
		}
		if r.phases[s.Phase] == nil {
			r.phases[s.Phase] = &phaseRun{index: -1}
		}
		r.phases[s.Phase].left++
	}
	return r
}

// start begins every step that can begin now.
func (r *run) start(ctx context.Context) {
	if ctx.Err() != nil {
		return
	}
	r.markBlocked()
	for i, s := range r.graph.steps {
		h := r.hosts[s.Host]
		if r.running >= r.executor.parallel() {
			return
		}
		isSettled := r.result.Steps[i].State != ""
		hostAvailable := !h.busy && h.stopped == ""
		if isSettled || !hostAvailable || !r.ready(i) {
			continue
		}
		r.begin(ctx, i)
	}
}

// ready reports whether all dependencies of a step are met.
func (r *run) ready(i int) bool {
	for _, n := range r.graph.needs[i] {
		if s := r.result.Steps[n].State; s != StateDone && s != StateUnchanged {
			return false
		}
	}
	return true
}

type applyingKey struct{}

// Applying reports whether an action is called during a run, and not for a plan. An action whose inspection has side
// effects, such as starting test pods, skips those effects in a plan.
func Applying(ctx context.Context) bool { return ctx.Value(applyingKey{}) != nil }

// begin runs step i in a goroutine, which sends the outcome to Apply and ends.
func (r *run) begin(ctx context.Context, i int) {
	s := r.graph.steps[i]
	h := r.hosts[s.Host]
	h.busy = true
	r.running++
	p := r.phases[s.Phase]
	if p.index < 0 {
		p.index = len(r.result.Phases)
		r.result.Phases = append(r.result.Phases, Timing{Phase: s.Phase, Began: time.Now(), Steps: map[State]int{}})
	}
	out := r.result.Steps[i] // the goroutine fills in a copy, which settle stores
	a := &attempt{executor: r.executor, step: s, lock: r.lock, result: &out, journal: h.journal}
	go func() {
		err := a.execute(context.WithValue(ctx, applyingKey{}, true))
		r.outcomes <- outcome{step: i, attempt: a, err: err, journal: a.journal}
	}()
}

// settle records an outcome. A failed step stops its host and starts the host's rollback. A step that ends with an error
// after ctx has ended counts as interrupted, and nothing is rolled back.
func (r *run) settle(ctx context.Context, o outcome) {
	r.running--
	s := r.graph.steps[o.step]
	h := r.hosts[s.Host]
	h.busy = false
	if o.isRollback {
		r.rolledBack(o)
		return
	}
	h.journal = o.journal
	out := *o.attempt.result
	switch {
	case o.err == nil:
		r.succeed(o.step, out)
	case ctx.Err() != nil:
		out.State, out.Reason = StateInterrupted, o.err.Error()
		r.record(o.step, out)
	default:
		out.State, out.Reason = StateFailed, o.err.Error()
		h.stopped = s.ID
		r.executor.emit(s, Event{Kind: Failed, Text: o.err.Error(), Duration: out.Duration})
		r.record(o.step, out)
		r.rollBack(ctx, o)
	}
}

// succeed records a step that is done or had nothing to change.
func (r *run) succeed(i int, out StepResult) {
	s := r.graph.steps[i]
	kind := Unchanged
	if out.State == StateDone {
		kind = Done
		h := r.hosts[s.Host]
		h.done = append(h.done, i)
	}
	r.executor.emit(s, Event{Kind: kind, Changes: out.Changes, Duration: out.Duration})
	r.record(i, out)
}

// record stores the result of step i. After the last step of a phase that has begun, it emits PhaseDone.
func (r *run) record(i int, out StepResult) {
	r.result.Steps[i] = out
	p := r.phases[out.Phase]
	p.left--
	if p.index < 0 {
		return // no step of the phase has begun, so the phase has no Timing
	}
	res := &r.result.Phases[p.index]
	res.Duration = time.Since(res.Began)
	if p.left > 0 {
		return
	}
	r.count(res)
	r.executor.emit(Step{Phase: out.Phase}, Event{Kind: PhaseDone, Text: res.text(), Duration: res.Duration})
}

// count counts the steps of a phase by their states.
func (r *run) count(p *Timing) {
	clear(p.Steps)
	for _, s := range r.result.Steps {
		if s.Phase == p.Phase {
			p.Steps[s.State]++
		}
	}
}

// text summarises the number of steps in each state.
func (p *Timing) text() string {
	text := ""
	for _, s := range []State{StateDone, StateUnchanged, StateFailed, StateBlocked, StateInterrupted, StateUndone, StateUndoFailed} {
		if p.Steps[s] == 0 {
			continue
		}
		if text != "" {
			text += ", "
		}
		text += fmt.Sprintf("%d %s", p.Steps[s], s)
	}
	return text
}

// rollBack handles the failure of a step. It rolls back the failed step, and then the steps that have changed the same
// host in this run, the newest first. Only steps with UndoOnFailure are rolled back, and a completed step with Stays is
// not. The rollback runs in a goroutine, and the host is busy meanwhile.
func (r *run) rollBack(ctx context.Context, o outcome) {
	s := r.graph.steps[o.step]
	h := r.hosts[s.Host]
	f := r.executor.newFailure(s, o.err, o.attempt.lastLines())
	var undo []int
	if o.attempt.began { // otherwise the step failed before it changed anything
		undo = append(undo, o.step)
	}
	for _, i := range slices.Backward(h.done) {
		if !r.graph.steps[i].Stays {
			undo = append(undo, i)
		}
	}
	undo = slices.DeleteFunc(undo, func(i int) bool { return !r.graph.steps[i].UndoOnFailure })
	if len(undo) == 0 {
		r.result.Failures = append(r.result.Failures, f)
		return
	}
	for _, i := range undo {
		if i != o.step {
			r.result.Steps[i].State = StateUndone // set in advance, so that no dependent step starts during the rollback
		}
	}
	h.busy = true
	r.running++
	log := h.journal
	go func() { // ends when everything is tried; Apply waits for its outcome
		r.lock.share()
		defer r.lock.release()
		rollback := outcome{step: o.step, isRollback: true, failure: &f}
		for _, i := range undo {
			step := r.graph.steps[i]
			if err := r.executor.undoStep(ctx, log, step); err != nil {
				f.NotUndone = append(f.NotUndone, step.ID+": "+err.Error())
				rollback.notUndone = append(rollback.notUndone, i)
				continue
			}
			f.Undone = append(f.Undone, step.ID)
		}
		r.outcomes <- rollback
	}()
}

// rolledBack records the outcome of rollBack. The step that caused the rollback keeps the state StateFailed.
func (r *run) rolledBack(o outcome) {
	r.result.Failures = append(r.result.Failures, *o.failure)
	for _, i := range o.notUndone {
		if i != o.step {
			r.result.Steps[i].State = StateUndoFailed
		}
	}
}

// markBlocked settles the steps that can never begin. It repeats, because a blocked step blocks its dependents.
func (r *run) markBlocked() {
	for again := true; again; {
		again = false
		for i, s := range r.graph.steps {
			reason := r.blockReason(i)
			if r.result.Steps[i].State != "" || reason == "" {
				continue
			}
			again = true
			out := r.result.Steps[i]
			out.State, out.Reason = StateBlocked, reason
			r.executor.emit(s, Event{Kind: Blocked, Text: reason})
			r.record(i, out)
		}
	}
}

// blockReason returns the reason why step i can never begin, or "" if the step may still run.
func (r *run) blockReason(i int) string {
	for _, n := range r.graph.needs[i] {
		switch need := r.result.Steps[n]; need.State {
		case StateFailed, StateBlocked, StateUndone, StateUndoFailed, StateInterrupted:
			return "needs " + need.ID
		}
	}
	if stopped := r.hosts[r.graph.steps[i].Host].stopped; stopped != "" {
		return "the host stopped at " + stopped
	}
	return ""
}

// finish settles the remaining steps when no step runs any more.
func (r *run) finish(ctx context.Context) {
	r.markBlocked()
	for i := range r.result.Steps {
		if out := r.result.Steps[i]; out.State == "" {
			out.State, out.Reason = StateInterrupted, fmt.Sprint("not started: ", context.Cause(ctx))
			r.record(i, out)
		}
	}
	for i := range r.result.Phases {
		r.count(&r.result.Phases[i]) // steps may have been rolled back after their phase had ended
	}
	r.result.Duration = time.Since(r.result.Began)
}
