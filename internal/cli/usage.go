package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// Cobra's errors have no types, so this file recognises their texts, which are in cobra's args.go, flag_groups.go and
// command.go. TestUsageErrorsNameArgumentsAndFlags fails if a new version changes a text.

// nameArguments rewrites an error about the number of arguments so that the error names the arguments.
// It returns other errors unchanged.
func nameArguments(cmd *cobra.Command, err error) error {
	_, isUnknownWord := unknownWord(err)
	takesNoWord := isUnknownWord && !cmd.HasAvailableSubCommands()
	least, most, isCount := wantedArguments(err.Error())
	if !isCount && !takesNoWord {
		return err
	}
	given := cmd.Flags().Args()
	names := strings.Fields(cmd.Use)[1:]
	usage := strings.TrimSuffix(cmd.UseLine(), " [flags]")
	switch {
	case len(given) < least && least <= len(names):
		return fmt.Errorf("missing %s; usage: %s", textfmt.Enumerate(names[len(given):least], "and"), usage)
	case len(given) > most:
		// The surplus argument is not repeated, because it may be a part of a ticket.
		return fmt.Errorf("%s too many; usage: %s", textfmt.Count(len(given)-most, "argument"), usage)
	}
	return err
}

// wantedArguments returns the bounds in an error about the number of arguments. With one bound, both results are that bound.
func wantedArguments(text string) (least, most int, ok bool) {
	if _, err := fmt.Sscanf(text, "accepts between %d and %d arg(s)", &least, &most); err == nil {
		return least, most, true
	}
	for _, format := range []string{"accepts %d arg(s)", "accepts at most %d arg(s)", "requires at least %d arg(s)"} {
		var bound int
		if _, err := fmt.Sscanf(text, format, &bound); err == nil {
			return bound, bound, true
		}
	}
	return 0, 0, false
}

// nameFlags rewrites an error about missing or conflicting flags so that the error has the flags as the user types them.
// It returns other errors unchanged.
func nameFlags(err error) error {
	text := err.Error()
	if missing := flagsBetween(text, "required flag(s) ", " not set"); missing != nil {
		return fmt.Errorf("missing %s", textfmt.Enumerate(missing, "and"))
	}
	if choices := flagsBetween(text, "at least one of the flags in the group [", "]"); choices != nil {
		return fmt.Errorf("missing %s", textfmt.Enumerate(choices, "or"))
	}
	if missing := flagsBetween(text, "they must all be set; missing [", "]"); missing != nil {
		group := flagsBetween(text, "in the group [", "]")
		return fmt.Errorf("missing %s; %s must be used together", textfmt.Enumerate(missing, "and"), textfmt.Enumerate(group, "and"))
	}
	if conflicting := flagsBetween(text, "none of the others can be; [", "]"); conflicting != nil {
		return fmt.Errorf("%s cannot be used together", textfmt.Enumerate(conflicting, "and"))
	}
	return err
}

// flagsBetween returns the flags whose names stand between two parts of a text, or nil if the text lacks the first part.
func flagsBetween(text, before, after string) (flags []string) {
	_, rest, _ := strings.Cut(text, before)
	names, _, _ := strings.Cut(rest, after)
	for name := range strings.FieldsSeq(names) {
		flags = append(flags, "--"+strings.Trim(name, `",`))
	}
	return flags
}

// acceptOutAndOutput makes --out and --output names of the flag for the output file, in cmd and its subcommands.
// A packet capture declares that flag as --write, because tcpdump has -w.
func acceptOutAndOutput(cmd *cobra.Command) {
	for _, declared := range []string{"out", "output", "write"} {
		if cmd.Flags().Lookup(declared) == nil {
			continue
		}
		cmd.Flags().SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
			if name == "out" || name == "output" {
				name = declared
			}
			return pflag.NormalizedName(name)
		})
		break
	}
	for _, sub := range cmd.Commands() {
		acceptOutAndOutput(sub)
	}
}
