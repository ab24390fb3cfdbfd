package action

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Check is a precondition that kubeinit verifies and never changes.
type Check struct {
	// Name is shown in plans, such as "kernel with nft_queue".
	Name string
	// Test returns an error, with a fix (cli.Hint), if the precondition does not hold.
	Test func(ctx context.Context, h host.Host) error
}

// String is the name.
func (c Check) String() string { return c.Name }

// Observe runs Test, and never reports a change.
func (c Check) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	return nil, c.Test(ctx, h)
}

// Apply has nothing to do.
func (c Check) Apply(context.Context, host.Host, func(string)) error { return nil }

// Verify inspects the host again.
func (c Check) Verify(ctx context.Context, h host.Host) error { return c.Test(ctx, h) }

// Undo has nothing to do.
func (c Check) Undo(context.Context, host.Host) error { return nil }

// Program is a program that must be installed in a certain version.
type Program struct {
	// Args is the command that prints the version, such as kubelet --version.
	Args []string
	// Want is what the first line of the output must contain: "v1.37.".
	Want string
}

// Preinstalled checks the presence and the versions of programs that the administrator installs.
func Preinstalled(programs ...Program) Check {
	var names []string
	for _, p := range programs {
		names = append(names, p.Args[0])
	}
	return Check{Name: "installed " + strings.Join(names, ", "), Test: func(ctx context.Context, h host.Host) error {
		var errs []error
		for _, p := range programs {
			errs = append(errs, p.inspect(ctx, h))
		}
		return errors.Join(errs...)
	}}
}

// inspect returns an error, with a hint, if the program is missing or has another version.
func (p Program) inspect(ctx context.Context, h host.Host) error {
	out, err := h.Run(ctx, host.Command{Args: p.Args})
	if exit, ran := errors.AsType[*host.ExitError](err); ran && exit.Code == 127 { // the shell's "command not found"
		return cli.Hint(fmt.Errorf("%s: %s is not installed", h.Name(), p.Args[0]),
			fmt.Sprintf("install %s %s on %s, or set source to apt or bundle in the inventory", p.Args[0], p.Want, h.Name()))
	}
	if err != nil {
		return err
	}
	if line := firstLine(out.Stdout + out.Stderr); !strings.Contains(line, p.Want) {
		return cli.Hint(fmt.Errorf("%s: %s is %q and must be %s", h.Name(), p.Args[0], line, p.Want),
			fmt.Sprintf("install another version of %s on %s, or change version: in the inventory", p.Args[0], h.Name()))
	}
	return nil
}

// firstLine is the first line of an output, for messages.
func firstLine(s string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(s), "\n")
	return line
}

// Verified adds a postcondition to an action, such as the version that an installed program reports.
type Verified struct {
	phase.Action
	Check Check
}

// Verify verifies the action, and then tests the postcondition.
func (v Verified) Verify(ctx context.Context, h host.Host) error {
	if err := v.Action.Verify(ctx, h); err != nil {
		return err
	}
	return v.Check.Test(ctx, h)
}
