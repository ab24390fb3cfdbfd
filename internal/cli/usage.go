package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// Cobra's usage errors do not say what to type, so this file rewords them. For example, "accepts 1 arg(s), received 0"
// becomes "missing FILE; usage: ...".
//
// Cobra's errors have no types, so this file recognises their texts, which are in cobra's args.go, flag_groups.go and
// command.go. TestUsageErrorsNameArgumentsAndFlags fails if a new version changes a text.

// nameArguments rewrites an error about the number of arguments so that the error names the arguments.
// It returns other errors unchanged.
func nameArguments(cmd *cobra.Command, err error) error {
	// For a command that takes no arguments, cobra reports a surplus argument as an unknown command. most is then 0.
	_, isUnknownWord := unknownWord(err)
	takesNoWord := isUnknownWord && !cmd.HasAvailableSubCommands()
	least, most, isCount := wantedArguments(err.Error())
	if !isCount && !takesNoWord {
		return err
	}
	given := cmd.Flags().Args()
	names := strings.Fields(cmd.Use)[1:] // the placeholders after the command's name, such as FILE
	usage := strings.TrimSuffix(cmd.UseLine(), " [flags]")
	switch {
	case len(given) < least && least <= len(names):
		return fmt.Errorf("missing %s; usage: %s", textfmt.Enumerate(names[len(given):least], "and"), usage)
	case len(given) > most:
		// The error does not repeat the surplus argument, which may be a part of a secret, such as an enrolment ticket.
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

// usageError rewords an error of cobra, and adds exit code 2 and hints: the commands that the user may have meant, and --help.
func usageError(cmd *cobra.Command, err error) error {
	err = nameFlags(nameArguments(cmd, err))
	err = Usage(Hint(err, cmd.CommandPath()+" --help"))
	if word, ok := unknownWord(err); ok {
		for _, path := range slices.Backward(suggestions(cmd, word)) { // the outermost hint is printed first
			err = Hint(err, path)
		}
	}
	return err
}

// suggestions returns the commands that the user may have meant by an unknown word after cmd. These are the commands, at
// any depth, that have the word as their name or in SuggestFor. If there are none, they are the subcommands of cmd with
// a similar name.
func suggestions(cmd *cobra.Command, word string) (paths []string) {
	var search func(*cobra.Command)
	search = func(parent *cobra.Command) {
		for _, sub := range parent.Commands() {
			if !sub.IsAvailableCommand() {
				continue
			}
			if sub.Name() == word || slices.Contains(sub.SuggestFor, word) {
				paths = append(paths, sub.CommandPath())
			}
			search(sub)
		}
	}
	search(cmd)
	if paths != nil {
		return paths
	}
	cmd.SuggestionsMinimumDistance = 2 // edits: cobra's own default
	for _, name := range cmd.SuggestionsFor(word) {
		paths = append(paths, cmd.CommandPath()+" "+name)
	}
	return paths
}

// unknownWord takes the word out of cobra's "unknown command %q for %q", which is not a typed error.
func unknownWord(err error) (string, bool) {
	rest, ok := strings.CutPrefix(err.Error(), `unknown command "`)
	if !ok {
		return "", false
	}
	word, _, ok := strings.Cut(rest, `"`)
	return word, ok
}
