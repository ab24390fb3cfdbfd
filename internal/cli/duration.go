package cli

import (
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// AcceptDays makes every duration flag of cmd and its subcommands take the syntax of textfmt.ParseDuration,
// and show its default in that syntax. Main calls it.
func AcceptDays(cmd *cobra.Command) {
	wrap := func(f *pflag.Flag) {
		if f.Value.Type() != "duration" {
			return
		}
		f.Value = durationValue{f.Value}
		switch d, _ := time.ParseDuration(f.DefValue); { // pflag has formatted the default
		case f.DefValue == "0s":
			f.DefValue = "0" // the zero that pflag leaves out of the help for a type that is not its own
		case d > 0:
			f.DefValue = textfmt.Duration(d)
		}
	}
	cmd.Flags().VisitAll(wrap)
	cmd.PersistentFlags().VisitAll(wrap)
	for _, sub := range cmd.Commands() {
		AcceptDays(sub)
	}
}

// durationValue wraps pflag's duration value. Set translates the syntax of textfmt.ParseDuration into that of package time.
type durationValue struct{ pflag.Value }

func (v durationValue) Set(text string) error {
	d, err := textfmt.ParseDuration(text)
	if err != nil {
		return err
	}
	return v.Value.Set(d.String())
}
