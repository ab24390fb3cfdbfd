package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

type ciOptions struct {
	changed      bool // .ci/run
	unprivileged bool // make check
}

// runCI runs the suites of CI. The privileged suites mostly wait, so they run beside the others.
func runCI(ctx context.Context, out io.Writer, t *table, options ciOptions) error {
	suites := t.where(func(s suite) bool {
		cover, _ := t.find(s.CoveredBy)
		repeatsAnother := cover.inCI() && !options.changed // without -changed, the other suite tests every package
		lacksPrivileges := s.Privileged && options.unprivileged
		return s.inCI() && !repeatsAnother && !lacksPrivileges
	})
	env := []string{"CHANGED_PACKAGES="}
	if options.changed {
		c, err := changeForCI(out, t)
		if err != nil {
			return err
		}
		if c != nil {
			suites = slices.DeleteFunc(suites, func(s suite) bool { return s.Tier != tierAlways && !c.touches(s) })
			env = []string{"CHANGED_PACKAGES=" + strings.Join(c.changedPackages(), " ")}
		}
	}
	var unprivileged, privileged []step
	var names []string
	for _, s := range suites {
		step := t.step(s)
		step.env = env
		if s.Privileged {
			privileged = append(privileged, step)
		} else {
			unprivileged = append(unprivileged, step)
		}
		names = append(names, s.Name)
	}
	fmt.Fprintln(out, "ci: runs", strings.Join(names, " "))

	logs, err := os.MkdirTemp("", "planetmesh-ci.")
	if err != nil {
		return err
	}
	defer os.RemoveAll(logs) //nolint:errcheck // the output has every log
	commit := cleanCommit()
	r := ciRun{out: out, logs: logs}
	r.runSteps(ctx, []step{prepare(suites...)})
	if r.results[0].outcome == passed {
		var running sync.WaitGroup
		running.Go(func() { r.runSteps(ctx, unprivileged) })
		running.Go(func() { r.runSteps(ctx, privileged) })
		running.Wait()
	}
	if err := errors.Join(report(out, r.results), r.err); err != nil {
		return err
	}

	// A narrowed run says nothing about the commit as a whole.
	narrowed := options.unprivileged || os.Getenv("SINCE") != "" || os.Getenv("TESTFLAGS") != ""
	if narrowed || commit == "" || commit != cleanCommit() {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(lastPassFile()), 0o755); err != nil {
		return err
	}
	return os.WriteFile(lastPassFile(), []byte(commit+"\n"), 0o644)
}

// A ciRun collects the results of steps that run at the same time.
type ciRun struct {
	logs string

	mu      sync.Mutex
	out     io.Writer
	results []result
	err     error
}

// runSteps runs steps in order, and prints the output of each step when the step ends.
func (r *ciRun) runSteps(ctx context.Context, steps []step) {
	results, err := runInOrder(ctx, steps, func(ctx context.Context, _ int, s step) (result, error) {
		result, err := s.run(ctx, r.logs)
		if err != nil || result.outcome == notRun {
			return result, err
		}
		log, err := os.ReadFile(s.logFile(r.logs))
		r.mu.Lock()
		defer r.mu.Unlock()
		fmt.Fprintf(r.out, "%sci: %s %s after %s\n", log, s.name, result.outcome, minutes(result.took))
		return result, err
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.results = append(r.results, results...)
	r.err = errors.Join(r.err, err)
}

// lastPassFile has the last commit that passed CI on this machine.
func lastPassFile() string { return filepath.Join(os.Getenv("PLANETMESH_CACHE"), "last-ci-pass") }

// cleanCommit returns the commit of the working tree, or "" if the tree differs from that commit.
func cleanCommit() string {
	commit, err := resolveCommit("HEAD")
	if err != nil {
		return ""
	}
	if files, err := filesChangedSince(commit); err != nil || len(files) > 0 {
		return ""
	}
	return commit
}

// changeForCI returns the change since a commit that has passed, or nil if no such commit is known.
func changeForCI(out io.Writer, t *table) (*change, error) {
	since, reason := commitThatPassed()
	if since == "" {
		fmt.Fprintln(out, "ci: no commit is known to have passed, so every suite runs; SINCE=COMMIT names such a commit")
		return nil, nil
	}
	c, err := changeSince(t, since)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(out, "ci: files changed since %.12s (%s): %d\n", since, reason, len(c.files))
	return c, nil
}

func commitThatPassed() (commit, reason string) {
	if since := os.Getenv("SINCE"); since != "" {
		return since, "SINCE"
	}
	if text, err := os.ReadFile(lastPassFile()); err == nil {
		if commit, err := resolveCommit(strings.TrimSpace(string(text))); err == nil {
			return commit, "the last pass on this machine"
		}
	}
	// A clone without a change of its own is what CI has to check, so its upstream branch proves nothing.
	if commit, err := git("merge-base", "HEAD", "@{upstream}"); err == nil && commit != cleanCommit() {
		return commit, "the upstream branch"
	}
	return "", ""
}
