package main

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

//go:embed sweep.yaml
var sweepFile []byte

// sweep does what an author does between the first runs and the paper: it decides on a secret, extends the sweep, and
// compares two further versions of the program with the archive.
func (l lab) sweep(ctx context.Context, name string) error {
	const (
		program = `echo 'sleep 1; echo cost,$(($1 * %d)) >>/outputs/metrics.csv' >sweep/node.sh`
		archive = "sweep-results/sweep.tar.gz"
	)
	if err := os.WriteFile(filepath.Join(l.dir, name+".yaml"), sweepFile, 0o644); err != nil {
		return err
	}
	version := func(factor int) string { return fmt.Sprintf(program, factor) }
	for _, step := range []struct {
		before, out, flags string
		code               int
		prints             string
	}{
		{before: "mkdir sweep; echo 1 >sweep/paper.tex; echo 'password: private' >sweep/db.yaml; " + version(100),
			out: "sweep-results", prints: "no archive was written, because of db.yaml"},
		{before: "echo db.yaml >sweep/.gitignore; echo 2 >sweep/paper.tex",
			out: "sweep-results", flags: "--set size=1,2", prints: "has 2 of 4 runs"},
		{before: `test "$(gzip -dc ` + archive + ` | grep -ac 'password: private')" = 0; ` + version(105),
			out: "sweep-similar", flags: "--compare " + archive, prints: "verdict: equivalent"},
		{before: version(50), out: "sweep-half", flags: "--compare " + archive, code: 3, prints: "verdict: different"},
	} {
		if _, err := l.shell(ctx, step.before); err != nil {
			return err
		}
		var printed strings.Builder
		_, code, err := l.runFile(ctx, name+".yaml", step.out, &printed, strings.Fields(step.flags)...)
		if err != nil {
			return err
		}
		if code != step.code || !strings.Contains(printed.String(), step.prints) {
			return fmt.Errorf("exit code %d; want %d, and %q", code, step.code, step.prints)
		}
	}
	return nil
}
