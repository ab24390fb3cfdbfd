// Package action implements the kinds of changes that kubeinit's steps make.
//
// Each action is a struct that describes a desired state, and implements phase.Action:
//
//	Observe  returns the necessary changes, and changes nothing; a plan shows these changes to the operator
//	Apply    makes the changes, and is called only if Observe has returned any
//	Verify   fails if the host is not in the desired state after Apply
//	Undo     restores the state before Apply
//
// Apply saves the previous state in the journal before a change; the functions named keep do this. Undo, or the journal
// alone, can then restore content, mode, owner or absence. journal.From returns the journal's record of the running step,
// which is called its intent. Secrets appear neither in changes nor in the arguments of commands.
//
// An action inspects only the state that it changes itself. Its result therefore does not depend on whether earlier
// steps have run, and a plan shows exactly what the run will do.
package action

import (
	"context"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Every action of this package.
var _ = []phase.Action{
	File{}, Absent{}, Directory{}, Block{}, Hosts{}, Sysctl{}, Module{}, Unit{}, Packages{}, Upload{}, Images{}, Check{}, Command{},
	Fallback{}, Debs{}, RPMs{}, Verified{},
}

// keep saves previous states in the journal of the running step, which ctx carries.
func keep(ctx context.Context, before ...journal.Before) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	return intent.Keep(ctx, before...)
}

// undo restores the state that the journal saved for the step.
func undo(ctx context.Context) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	return intent.Restore(ctx)
}

// Verify observes an action again, and fails if a change is left.
func Verify(ctx context.Context, h host.Host, a phase.Action) error {
	changes, err := a.Observe(ctx, h)
	if err != nil {
		return err
	}
	if len(changes) == 0 {
		return nil
	}
	var what []string
	for _, c := range changes {
		what = append(what, c.What)
	}
	return fmt.Errorf("changes are still pending: %s", strings.Join(what, ", "))
}

// run runs a command whose output goes to log.
func run(ctx context.Context, h host.Host, log func(string), args ...string) error {
	_, err := h.Run(ctx, host.Command{Args: args, Output: log})
	return err
}
