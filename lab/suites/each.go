package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
)

// runEach runs a list of commands one after another, and goes on after a failure.
// Each line of the list is a name, a space and a command of bash.
func runEach(ctx context.Context, out io.Writer, list io.Reader, logs string) error {
	var steps []step
	lines := bufio.NewScanner(list)
	for lines.Scan() {
		name, command, _ := strings.Cut(lines.Text(), " ")
		steps = append(steps, shellStep(name, command))
	}
	if err := errors.Join(lines.Err(), os.MkdirAll(logs, 0o755)); err != nil {
		return err
	}
	if len(steps) == 0 {
		return errors.New("the list has nothing to run")
	}
	fmt.Fprintln(out, "logs in", logs)
	results, err := runInOrder(ctx, steps, func(ctx context.Context, i int, s step) (result, error) {
		if ctx.Err() != nil {
			return result{name: s.name, outcome: notRun}, nil
		}
		fmt.Fprintf(out, "[%d/%d] %s\n", i+1, len(steps), s.name)
		r, err := s.run(ctx, logs)
		if r.outcome == failed {
			printEndOfLog(out, s.logFile(logs))
		}
		return r, err
	})
	if err != nil {
		return err
	}
	return report(out, results)
}
