package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// A step is a command with a name.
type step struct {
	name string
	args []string
	env  []string // added to the environment
	// valid, if set, runs before and after the command. Its error fails the step.
	valid func() error
}

func shellStep(name string, lines ...string) step {
	return step{name: name, args: []string{"bash", "-euo", "pipefail", "-c", strings.Join(lines, "\n"), name}}
}

// interruptGrace is the time that a command has to clean up after Ctrl-C, which reaches the command directly.
// A signal that has reached only this program is passed on after that time.
const interruptGrace = 30 * time.Second

func (s step) command(ctx context.Context) *exec.Cmd {
	command := exec.CommandContext(ctx, s.args[0], s.args[1:]...)
	command.Env = append(os.Environ(), s.env...)
	command.Cancel = func() error {
		time.AfterFunc(interruptGrace, func() { _ = command.Process.Signal(syscall.SIGTERM) }) // the process may have ended
		return nil
	}
	return command
}

type outcome string

const (
	passed      outcome = "passed"
	failed      outcome = "FAILED"
	interrupted outcome = "interrupted"
	notRun      outcome = "not run"
)

type result struct {
	name    string
	outcome outcome
	took    time.Duration
	note    string
}

// logFile returns the file in a directory that has the output of the step.
func (s step) logFile(logs string) string {
	return filepath.Join(logs, strings.ReplaceAll(s.name, "/", "-")+".log")
}

// run runs the step, and writes its output to its log. The error is not about the step, whose failure is an outcome.
func (s step) run(ctx context.Context, logs string) (result, error) {
	r := result{name: s.name, outcome: notRun}
	if ctx.Err() != nil {
		return r, nil
	}
	log, err := os.Create(s.logFile(logs))
	if err != nil {
		return r, err
	}
	began := time.Now()
	var failure error
	signalled, err := watchProcessGroup(func() { failure = s.execute(ctx, log) })
	if err != nil {
		return r, errors.Join(err, log.Close())
	}
	r.took = time.Since(began)
	switch {
	case signalled, ctx.Err() != nil:
		r.outcome = interrupted
	case failure == nil:
		r.outcome = passed
	default:
		r.outcome = failed
		fmt.Fprintf(log, "%s: %v\n", s.name, failure)
	}
	return r, log.Close()
}

func (s step) execute(ctx context.Context, log io.Writer) error {
	valid := s.valid
	if valid == nil {
		valid = func() error { return nil }
	}
	if err := valid(); err != nil {
		return err
	}
	command := s.command(ctx)
	command.Stdout = log
	command.Stderr = log
	if err := command.Run(); err != nil {
		return err
	}
	return valid()
}

// runInOrder calls run for one step after another, and goes on after a failure. It ends at the first error of run.
// After an interrupted step, run gets a cancelled context, with which no further step starts.
func runInOrder(ctx context.Context, steps []step, run func(ctx context.Context, i int, s step) (result, error)) ([]result, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var results []result
	for i, s := range steps {
		r, err := run(ctx, i, s)
		results = append(results, r)
		if err != nil {
			return results, err
		}
		if r.outcome == interrupted {
			stop()
		}
	}
	return results, nil
}

func minutes(d time.Duration) string {
	seconds := int(d.Round(time.Second).Seconds())
	return fmt.Sprintf("%dm%02ds", seconds/60, seconds%60)
}

// report prints the table of results, and returns an error unless every step has passed.
func report(out io.Writer, results []result) error {
	width := len("suite")
	count := make(map[outcome]int)
	for _, r := range results {
		width = max(width, len(r.name))
		count[r.outcome]++
	}
	fmt.Fprintf(out, "\n%-*s  %-11s  %8s\n", width, "suite", "result", "duration")
	for _, r := range results {
		took := minutes(r.took)
		if r.outcome == notRun {
			took = "-"
		}
		fmt.Fprintf(out, "%-*s  %-11s  %8s%s\n", width, r.name, r.outcome, took, r.note)
	}
	summary := fmt.Sprintf("suites: %d passed, %d failed", count[passed], count[failed])
	if unfinished := count[interrupted] + count[notRun]; unfinished > 0 {
		summary += fmt.Sprintf(", %d unfinished", unfinished)
	}
	fmt.Fprintln(out, summary)
	if i := slices.IndexFunc(results, func(r result) bool { return r.outcome != passed }); i >= 0 {
		return fmt.Errorf("%s has not passed", results[i].name)
	}
	return nil
}
