package command

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// change is what an irreversible command will do. The command first makes all of its checks, and returns a change.
// The method run then prints the effects, asks for confirmation, acts, and verifies the result. The user is thus
// asked only after the checks have passed, and sees a success only after verify has passed.
type change struct {
	// unchanged, if set, says why there is nothing to do. The other fields are then unused, and the exit code is 0.
	unchanged string
	// effects is the preview: one sentence for each effect and each loss. Empty ones are left out.
	effects []string
	// act makes the change, after the user has confirmed it.
	act func() error
	// verify returns the text to print after act, or an error if the change has not taken effect.
	verify func() (string, error)
}

func (c change) run(cmd *cobra.Command) error {
	out := cmd.OutOrStdout()
	if c.unchanged != "" {
		fmt.Fprintln(out, c.unchanged+"; nothing was changed")
		return nil
	}
	printEffects(out, c.effects)
	if err := confirm(cmd); err != nil {
		return err
	}
	if err := c.act(); err != nil {
		return err
	}
	report, err := c.verify()
	if err == nil && report != "" {
		fmt.Fprintln(out, report)
	}
	return err
}

// printEffects prints each text that is not empty on a line of its own.
func printEffects(w io.Writer, effects []string) {
	for _, effect := range effects {
		if effect != "" {
			fmt.Fprintln(w, effect)
		}
	}
}

// acknowledged returns a change.verify that only returns report. It suits a change that is complete when act succeeds.
func acknowledged(report string) func() (string, error) {
	return func() (string, error) { return report, nil }
}

// changing makes cmd an irreversible command of the running gateway, and adds --yes and --run.
// check tests the preconditions and returns the change. check itself must change nothing.
func changing(p *paths, cmd *cobra.Command, check func(t *target, args []string) (change, error)) *cobra.Command {
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		t, err := newTarget(cmd, p)
		if err != nil {
			return explain(err, p)
		}
		c, err := check(t, args)
		if err == nil {
			err = c.run(cmd)
		}
		return explain(err, p)
	}
	return withConfirmation(p, cmd)
}

// ticketsEnd says what happens to tickets when the keys that made them are replaced. Callers put "All " or "Its " before it.
const ticketsEnd = "open tickets become invalid, reusable ones too, and the ephemeral members that joined with them stop."
