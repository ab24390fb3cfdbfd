package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
)

// summary is what kubectl planet run --json prints.
type summary struct {
	Runs, Pairs, PairsWithinTolerance, PartitionedPairs int
	Replay                                              *struct{ DeviationPercent float64 }
}

// runPlanet shows a run of a tenant when it has ended. The same command with --json then finds every run done, and
// only prints the figures.
func (l *lab) runPlanet(ctx context.Context, u user, arguments string) (s summary, err error) {
	line := "kubectl planet run " + arguments
	var shown bytes.Buffer
	shell := l.shell(u)
	shell.Out = &shown
	err = shell.Show(ctx, line)
	if _, writeErr := l.out.Write(shown.Bytes()); err != nil || writeErr != nil {
		return s, errors.Join(err, writeErr)
	}
	text, err := l.shell(u).Output(ctx, "", strings.Fields(line+" --json")...)
	if err == nil {
		err = json.Unmarshal([]byte(text), &s)
	}
	return s, err
}

// experiment has both tenants run at the same time, and then alice repeat her archive.
func (l *lab) experiment(ctx context.Context, examples string, r *result) error {
	watch, err := l.world.Operator().Net().StartCommand(l.shell(operator).Command(ctx, "kubectl", "get", "planets", "--all-namespaces", "--watch", "--output-watch-events",
		"-o", `jsonpath={.object.metadata.namespace} {.type} {.object.status.state}{"\n"}`))
	if err != nil {
		return err
	}
	fmt.Fprintln(l.out, "\nalice and bob start at the same time.")
	var (
		runs [3]summary
		errs [3]error
		wg   sync.WaitGroup
	)
	wg.Go(func() {
		runs[0], errs[0] = l.runPlanet(ctx, alice, filepath.Join(examples, "blocks.yaml")+" --runs 2 --set nodes=4")
	})
	wg.Go(func() {
		runs[1], errs[1] = l.runPlanet(ctx, bob, filepath.Join(examples, "partition.yaml")+" --runs 1")
	})
	wg.Wait()
	if err := errors.Join(errs[0], errs[1], watch.Kill()); err != nil {
		return err
	}
	runs[2], errs[2] = l.runPlanet(ctx, alice, "blocks-results/blocks.tar.gz --backend cluster --tolerance 30")
	switch {
	case errs[2] != nil:
		return errs[2]
	case runs[2].Replay == nil:
		return errors.New("the replay was not compared with its archive")
	case runs[1].PartitionedPairs == 0:
		return errors.New("no pair of bob's pods was measured as partitioned")
	case mostActive(watch.Log()) < 2:
		return fmt.Errorf("the two Planets were never active at the same time:\n%s", watch.Log())
	}
	if err := l.world.Operator().Net().Do(func() error { // the homes are in the mount namespace of that host
		return errors.Join(checkPairs(l.shell(alice).Home()), checkPairs(l.shell(bob).Home()))
	}); err != nil {
		return err
	}
	r.replayPercent = runs[2].Replay.DeviationPercent
	for i, s := range runs {
		r.pairs, r.within = r.pairs+s.Pairs, r.within+s.PairsWithinTolerance
		if i < 2 {
			r.tenants++
			r.finished += min(1, s.Runs)
		}
	}
	return nil
}

// checkPairs reads the runs in a tenant's home. A busy machine explains an RTT above its target, but neither an RTT
// below its target, nor a pair without replies, nor a reply across a partition.
func checkPairs(home string) error {
	files, _ := filepath.Glob(filepath.Join(home, "*", "runs", "*", "run.json"))
	if len(files) == 0 {
		return fmt.Errorf("%s has no results", home)
	}
	for _, file := range files {
		var run results.Record
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		if err := json.Unmarshal(text, &run); err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		for _, p := range run.Network {
			if p.Verdict == rtt.Outside && (p.Partitioned || p.RTTMs <= p.TargetMs) {
				return fmt.Errorf("%s: the Planet was not in effect for %+v", file, p)
			}
		}
	}
	return nil
}

// mostActive returns how many namespaces had an active Planet at one time, from lines of namespace, event and state.
func mostActive(events string) (most int) {
	active := map[string]bool{}
	for line := range strings.Lines(events) {
		namespace, event, _ := strings.Cut(strings.TrimSpace(line), " ")
		if delete(active, namespace); event == "MODIFIED Active" || event == "MODIFIED Degraded" {
			active[namespace] = true
		}
		most = max(most, len(active))
	}
	return most
}
