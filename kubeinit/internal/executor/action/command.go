package action

import (
	"context"
	"errors"
	"io"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Command makes a change with commands on the host, where no other action applies.
type Command struct {
	// Name is shown in plans, such as "kubeadm init".
	Name string
	// Unless is a command that exits with status 0 if there is nothing to do. Any other status means that Do must run,
	// including the status of a program that is not installed yet.
	Unless []string
	// Do lists the commands that make the change, in order.
	Do [][]string
	// Rollback lists the commands that revert Do, even after a partial run. They are stored in the journal, so they
	// must be self-contained. Use sh -c for a command that needs a shell.
	Rollback [][]string
	// Stdin, which may be nil, returns the standard input for the last command of Do. The input may be secret.
	Stdin func() io.Reader
	// Secret hides the output.
	Secret bool
	// Unit, if not empty, runs Do as the transient systemd unit kubeinit-UNIT, which outlives the connection and
	// kubeinit. Do must then have exactly one command.
	Unit string
	// Env is the environment of Do, as KEY=value. No secrets.
	Env []string
}

// String is the name.
func (c Command) String() string { return c.Name }

// Observe runs Unless.
func (c Command) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	_, err := h.Run(ctx, host.Command{Args: c.Unless, Secret: c.Secret})
	if _, ran := errors.AsType[*host.ExitError](err); ran { // Unless has exited with another status than 0
		return []phase.Change{{What: c.Name}}, nil
	}
	return nil, err
}

// Apply runs Do.
func (c Command) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if c.Unit != "" && len(c.Do) != 1 {
		return errors.New("a unit runs one command")
	}
	if len(c.Rollback) > 0 {
		if err := intent.Keep(ctx, journal.Before{Type: journal.TypeCommand, Name: c.Name, Commands: c.Rollback}); err != nil {
			return err
		}
	}
	for i, args := range c.Do {
		command := host.Command{Args: args, Env: c.Env, Output: log, Secret: c.Secret}
		if c.Secret {
			command.Output = nil
		}
		if i == len(c.Do)-1 && c.Stdin != nil {
			command.Stdin = c.Stdin()
		}
		if c.Unit != "" {
			_, err = host.RunUnit(ctx, h, c.Unit, command)
		} else {
			_, err = h.Run(ctx, command)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Verify runs Unless again.
func (c Command) Verify(ctx context.Context, h host.Host) error {
	_, err := h.Run(ctx, host.Command{Args: c.Unless, Secret: c.Secret})
	return err
}

// Undo runs Rollback.
func (c Command) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }
