package clitest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// Examples checks that each command that a guide uses has an example in its help, and that the program accepts the
// command line of each example. program is the name that the guides use, and repository is the path of the source tree.
func Examples(t *testing.T, newRoot func() *cobra.Command, program, repository string) {
	t.Helper()
	guides := readGuides(t, repository)
	// commandLine finds a call of the program in an example, and captures the arguments. A call begins after an indent,
	// "$", "|" or "&", and ends at a comment, a redirection or the next command.
	commandLine := regexp.MustCompile(`(?m)(?:^ +|[$|&] )(?:sudo |kubectl )?` + program + ` ((?:'[^']*'|"[^"]*"|[^\n#<>|&;])+)`)
	word := regexp.MustCompile(`'[^']*'|"[^"]*"|\S+`)
	root := newRoot()
	for _, cmd := range descendants(root) {
		name := program + strings.TrimPrefix(cmd.CommandPath(), root.CommandPath())
		isInGuide := regexp.MustCompile(name + `\b`).MatchString(guides)
		if cmd.Runnable() && isInGuide && !strings.Contains(cmd.Example, name) {
			t.Errorf("a guide uses %s, whose help has no example", name)
		}
		for _, line := range commandLine.FindAllStringSubmatch(strings.ReplaceAll(cmd.Example, "\\\n", ""), -1) {
			var out strings.Builder
			std := cli.Std{In: strings.NewReader(""), Out: &out, Err: &out}
			if cli.Main(t.Context(), withoutEffects(newRoot()), word.FindAllString(line[1], -1), std) != cli.ExitDone {
				t.Errorf("the example %q of %s: %s", line[0], name, &out)
			}
		}
	}
}

// readGuides returns the text of all user guides, concatenated.
func readGuides(t *testing.T, repository string) string {
	t.Helper()
	var guides strings.Builder
	for _, pattern := range []string{"README.md", "docs/*.md", "docs/kubernetes/*.md", "docs/testbed/*.md"} {
		files, _ := filepath.Glob(filepath.Join(repository, pattern)) // the patterns are valid
		if len(files) == 0 {
			t.Fatalf("%s has no %s", repository, pattern)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			guides.Write(text)
		}
	}
	return guides.String()
}

// descendants returns the commands that --help lists, at any depth.
func descendants(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range subcommands(parent) {
		all = append(all, cmd)
		all = append(all, descendants(cmd)...)
	}
	return all
}

// withoutEffects makes cmd and its subcommands end after they have parsed their command line.
func withoutEffects(cmd *cobra.Command) *cobra.Command {
	cmd.PersistentPreRunE = nil
	cmd.PreRunE = nil
	if cmd.Runnable() {
		cmd.RunE = func(*cobra.Command, []string) error { return nil }
	}
	for _, sub := range cmd.Commands() {
		withoutEffects(sub)
	}
	return cmd
}
