// Trust is the simulator for membership. It runs meshes through years of random commands and faults, one process
// for each seed, and shrinks the schedules that break an invariant. Run it in the root of the repository:
//
//	go run ./lab/sim/trust -seeds 200
//	go run ./lab/sim/trust -seeds 1 -seed 4711 -v     # that seed again, with its steps
//	go run ./lab/sim/trust -log FILE...               # shrunk schedules, with the gateways' logs
//	go run ./lab/sim/trust -defects                   # does it find the defects in ./defects?
//
// docs/dev/simulator.md describes the invariants and their exclusions.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
)

type options struct {
	seeds, steps, jobs int
	seed               uint64
	files              []string // schedules to run in place of seeds
	keep               string
	shrink             time.Duration
	defects            bool
	verbose, log       bool
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	var o options
	flags := flag.NewFlagSet("sim-trust", flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.IntVar(&o.seeds, "seeds", 50, "how many seeds to run")
	flags.Uint64Var(&o.seed, "seed", 0, "the first seed; 0 draws one")
	flags.IntVar(&o.steps, "steps", 40, "about how many steps each seed draws")
	flags.IntVar(&o.jobs, "jobs", runtime.NumCPU(), "runs at a time")
	flags.StringVar(&o.keep, "keep", "bin/sim", "`directory` for the schedules that broke an invariant")
	flags.DurationVar(&o.shrink, "shrink", 2*time.Minute, "how long to shrink each of them; 0 does not")
	flags.BoolVar(&o.defects, "defects", false, "put each known defect back, and fail unless one of the seeds finds it")
	flags.BoolVar(&o.verbose, "v", false, "print the steps of every run")
	flags.BoolVar(&o.log, "log", false, "print the gateways' logs; a run may differ from one without")
	if err := flags.Parse(args); err != nil {
		return 2
	}
	if o.seeds < 1 || o.steps < 1 || o.steps > 400 || o.jobs < 1 {
		fmt.Fprintln(stderr, "error: want -seeds and -jobs above zero, and -steps 1 to 400")
		return 2
	}
	if o.files = flags.Args(); o.seed == 0 {
		o.seed = 1 + rand.Uint64N(1_000_000_000)
	}
	check := simulate
	if o.defects {
		check = findDefects
	}
	switch ok, err := check(ctx, o, stdout); {
	case err != nil:
		fmt.Fprintln(stderr, "error:", err)
		return 1
	case !ok:
		return 3
	}
	return 0
}

// simulate runs all seeds, and reports whether they kept the invariants.
func simulate(ctx context.Context, o options, out io.Writer) (bool, error) {
	schedules, err := o.schedules()
	if err != nil {
		return false, err
	}
	fmt.Fprintf(out, "sim-trust: %d seeds from SEED=%d on\n", len(schedules), schedules[0].Seed)
	r, err := newRunner(ctx, o, "")
	if err != nil {
		return false, err
	}
	defer r.close()
	var total summary
	for result := range r.runAll(ctx, schedules) {
		if total.add(result); o.verbose {
			printSteps(out, result)
		}
		if result.Violation != nil {
			report(ctx, r, result, out)
		}
	}
	if ctx.Err() != nil {
		return false, ctx.Err()
	}
	total.print(out, r.cpuTime())
	return total.broken == 0, nil
}

// findDefects reports whether each defect, put back alone, breaks an invariant in a seed that is clean without it.
func findDefects(ctx context.Context, o options, out io.Writer) (bool, error) {
	patches, err := filepath.Glob(home + "/defects/*.patch")
	if err != nil || len(patches) == 0 {
		return false, fmt.Errorf("no patches in %s/defects; run this in the root of the repository", home)
	}
	schedules, err := o.schedules()
	if err != nil {
		return false, err
	}
	fmt.Fprintf(out, "sim-trust: up to %d seeds from SEED=%d on for each defect\n", len(schedules), schedules[0].Seed)
	clean, err := newRunner(ctx, o, "")
	if err != nil {
		return false, err
	}
	defer clean.close()
	found := 0
	for _, patch := range patches {
		name := strings.TrimSuffix(filepath.Base(patch), ".patch")
		fmt.Fprintf(out, "\ndefect %s\n", name)
		o.keep = filepath.Join(clean.options.keep, name)
		r, err := newRunner(ctx, o, patch)
		if err != nil {
			return false, err
		}
		before := found
		for result := range r.runAll(ctx, schedules) {
			if result.Violation != nil && clean.run(ctx, result.Schedule).Violation == nil {
				report(ctx, r, result, out)
				found++
				break
			}
		}
		if r.close(); found == before {
			fmt.Fprintln(out, "not found")
		}
	}
	fmt.Fprintf(out, "\nsim-trust: defects %d found %d\n", len(patches), found)
	return found == len(patches), ctx.Err()
}

// schedules returns those to run.
func (o options) schedules() ([]schedule.Schedule, error) {
	var out []schedule.Schedule
	for _, file := range o.files {
		var s schedule.Schedule
		b, err := os.ReadFile(file)
		if err == nil {
			err = json.Unmarshal(b, &s)
		}
		if err != nil {
			return nil, fmt.Errorf("schedule %s: %w", file, err)
		}
		out = append(out, s)
	}
	for seed := o.seed; len(o.files) == 0 && len(out) < o.seeds; seed++ {
		out = append(out, schedule.Schedule{Seed: seed, Draw: o.steps})
	}
	return out, nil
}

// report shrinks the schedule of a failed run, prints it and keeps it.
func report(ctx context.Context, r *runner, failed schedule.Result, out io.Writer) {
	small := r.shrink(ctx, failed)
	fmt.Fprintf(out, "seed %d broke an invariant at step %d; shrunk to %d steps\n", failed.Schedule.Seed, len(failed.Trace), len(small.Trace))
	printSteps(out, small)
	path := filepath.Join(r.options.keep, fmt.Sprintf("trust-%d.json", small.Schedule.Seed))
	b, err := json.Marshal(small.Schedule)
	if err == nil {
		err = os.MkdirAll(r.options.keep, 0o750)
	}
	if err == nil {
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		fmt.Fprintln(out, "  not kept:", err)
	} else if !r.options.defects {
		fmt.Fprintf(out, "  run it again: go run ./%s -shrink 0 -log %s\n", home, path)
	}
}

func printSteps(out io.Writer, r schedule.Result) {
	for _, line := range r.Trace {
		fmt.Fprintln(out, " ", line)
	}
	if r.Violation != nil {
		fmt.Fprintln(out, "  =>", r.Violation)
	}
}
