package phase

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// State is the outcome of a step.
type State string

// The states in which a run leaves a step.
const (
	StateDone        State = "done"
	StateUnchanged   State = "unchanged"
	StateFailed      State = "failed"
	StateBlocked     State = "blocked"     // not begun, because a dependency did not complete or the host stopped
	StateInterrupted State = "interrupted" // the run was cancelled before the step completed
	StateUndone      State = "undone"      // the step was rolled back
	StateUndoFailed  State = "undo-failed" // the rollback is incomplete
)

// Result is everything that a run did. Durations are in nanoseconds.
type Result struct {
	Began    time.Time     `json:"began"`
	Duration time.Duration `json:"duration"`
	// Steps are in the order of the list that was given.
	Steps []StepResult `json:"steps"`
	// Phases are in the order in which they began.
	Phases   []Timing  `json:"phases"`
	Failures []Failure `json:"failures,omitempty"`
}

// StepResult is the result of one step in a run.
type StepResult struct {
	ID       string        `json:"id"`
	Phase    Name          `json:"phase"`
	Host     string        `json:"host"`
	Action   string        `json:"action"`
	State    State         `json:"state"`
	Changes  []Change      `json:"changes,omitempty"` // the changes that the step made or began
	Tries    int           `json:"tries,omitempty"`   // how often Action.Apply was called
	Began    time.Time     `json:"began,omitzero"`
	Duration time.Duration `json:"duration,omitempty"`
	// Reason says why the step is not done.
	Reason string `json:"reason,omitempty"`
}

// Timing has the duration of a phase, from the start of its first step to the end of its last step, and counts the
// steps by state.
type Timing struct {
	Phase    Name          `json:"phase"`
	Began    time.Time     `json:"began"`
	Duration time.Duration `json:"duration"`
	Steps    map[State]int `json:"steps"`
}

// Failure describes a failed step and how to continue.
type Failure struct {
	Step  string `json:"step"`
	Host  string `json:"host"`
	Error string `json:"error"`
	// Command and Code are the failed command and its exit status, if a command caused the failure.
	Command string `json:"command,omitempty"`
	Code    int    `json:"code,omitempty"`
	// Tail are the last lines that were written, at most 20.
	Tail []string `json:"tail,omitempty"`
	// Hint tells the operator what to do next.
	Hint string `json:"hint"`
	// Undone lists the steps that were rolled back on the host, in order. NotUndone lists the failed rollbacks with
	// their errors.
	Undone    []string `json:"undone,omitempty"`
	NotUndone []string `json:"notUndone,omitempty"`
}

// tailLines is how many lines of output a failure shows.
const tailLines = 20

// Count returns how many steps are in a state.
func (r *Result) Count(s State) int {
	n := 0
	for _, step := range r.Steps {
		if step.State == s {
			n++
		}
	}
	return n
}

// Changes returns all changes that were made, by the ID of the step.
func (r *Result) Changes() map[string][]Change {
	out := map[string][]Change{}
	for _, s := range r.Steps {
		if s.State == StateDone {
			out[s.ID] = s.Changes
		}
	}
	return out
}

// Err returns nil if nothing failed. Otherwise the error names the failed steps, and carries the hint of the first failure.
func (r *Result) Err() error {
	if len(r.Failures) == 0 {
		return nil
	}
	var lines []string
	for _, f := range r.Failures {
		lines = append(lines, f.Step+": "+f.Error)
	}
	return cli.Hint(errors.New(strings.Join(lines, "\n")), r.Failures[0].Hint)
}

// newFailure builds a Failure from a step's error and the last lines of its output.
func (e *Executor) newFailure(s Step, err error, lines []string) Failure {
	f := Failure{Step: s.ID, Host: s.Host, Error: err.Error(), Tail: lines, Hint: hint(err)}
	if exit, ran := errors.AsType[*host.ExitError](err); ran {
		f.Command, f.Code = strings.Join(exit.Args, " "), exit.Code
		if n := len(exit.Tail); n > 0 && !slices.Contains(lines, exit.Tail[n-1]) {
			f.Tail = append(slices.Clip(lines), exit.Tail...) // the step's output lacks these lines
		}
	}
	f.Tail = f.Tail[max(0, len(f.Tail)-tailLines):]
	if f.Hint == "" {
		f.Hint = fmt.Sprintf("%s resumes where this run stopped; %s rolls back everything on that host",
			cmp.Or(e.Command, "kubeinit apply"), cmp.Or(e.Rollback, "kubeinit reset -f FILE "+s.Host))
	}
	return f
}

// hint returns the advice for the operator that cli.Hint has attached to an error, or "". The outermost advice wins.
func hint(err error) string {
	for {
		e, found := errors.AsType[*cli.Error](err)
		if !found {
			return ""
		}
		if e.Hint != "" {
			return e.Hint
		}
		err = e.Err
	}
}
