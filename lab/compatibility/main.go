// Compatibility checks that a program or script which follows the manual of the last release still works with this tree.
// It is a part of "make compatibility", and runs in the root of a clone that has the history.
//
//   - The examples and Example functions of the release must compile unchanged, as another module.
//   - The lists of commands, flags, JSON fields and exit codes, and the schemas of the YAML files, must have every entry
//     that they had at the release. The tests named TestReleased compare these lists with the programs.
//
// An example or an entry may go if CHANGELOG.md has its name in backquotes, under "Before you upgrade" of the next release.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

func main() {
	if err := run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "compatibility:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "compatibility-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // nothing depends on a temporary directory
	release, err := command(ctx, ".ci/release", "last")
	if err != nil {
		return err
	}
	source := filepath.Join(dir, "release")
	if _, err := command(ctx, ".ci/release", "source", release, source); err != nil {
		return err
	}
	changelog, err := os.ReadFile("CHANGELOG.md")
	if err != nil {
		return err
	}
	steps := upgradeSteps(string(changelog), release)
	entries, listErr := checkLists(os.DirFS(source), os.DirFS("."), steps)
	files, exampleErr := compileExamples(ctx, os.DirFS(source), filepath.Join(dir, "module"), steps)
	if err := errors.Join(listErr, exampleErr); err != nil {
		return fmt.Errorf("this tree breaks users of %s:\n%w", release, err)
	}
	fmt.Printf("compatibility: %d files of examples of %s compile, and its %d list entries stay or have an upgrade step\n",
		files, release, entries)
	return nil
}

func command(ctx context.Context, name string, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

// steps is the text of the upgrade steps that were written since the release.
type steps string

func upgradeSteps(changelog, release string) steps {
	var text strings.Builder
	inSteps := false
	for line := range strings.Lines(changelog) {
		switch heading := strings.TrimSpace(line); {
		case heading == "## "+release:
			return steps(text.String())
		case strings.HasPrefix(heading, "## "), strings.HasPrefix(heading, "### "):
			inSteps = heading == "### Before you upgrade"
		case inSteps:
			text.WriteString(line)
		}
	}
	return "" // without the heading of the release, no step is known to be new
}

func (s steps) mention(name string) bool { return strings.Contains(string(s), "`"+name+"`") }
