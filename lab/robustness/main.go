//go:build linux

// Robustness is the randomized test of who reaches whom. From each seed it builds a mesh of real daemons in network
// namespaces, subjects the mesh to events, and compares the packets with an independent model:
//
//	make robustness SEEDS=100
//	make robustness SEEDS=1 SEED=4711 TESTFLAGS=-v          # that seed again, with its steps
//	make robustness TESTFLAGS=bin/robustness/4711.json      # a shrunk scenario
//	make robustness SEEDS=0 TESTFLAGS='-histories 20'       # only histories of uplink faults
//
// docs/dev/robustness.md describes the invariants and their exclusions.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/robustness/model"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// timedLimit stands for the manual's "within seconds".
const timedLimit = 5 * time.Second

type options struct {
	settings
	jobs     int
	shrink   time.Duration
	keep     string
	failFast bool
}

func main() {
	var o options
	seeds := flag.Int("seeds", 50, "how many seeds to run")
	seed := flag.Uint64("seed", 0, "the first seed; 0 draws one")
	histories := flag.Int("histories", -1, "how many histories of uplink faults to play first; the default is one for every ten seeds")
	verbose := flag.Bool("v", false, "print each step with its duration")
	flag.StringVar(&o.meshd, "meshd", "bin/meshd", "the `program` under test")
	flag.StringVar(&o.released, "released", "bin/tools/meshd-released", "the `program` of the last release")
	o.jobs = 2 * runtime.NumCPU()
	if testwait.Timing() {
		o.jobs = runtime.NumCPU()
		o.limit = timedLimit
	}
	flag.DurationVar(&o.limit, "limit", o.limit, "how long a flow may go on after the command that forbids the flow; 0 sets no limit")
	flag.BoolVar(&o.failFast, "fail-fast", false, "stop at the first broken seed, do not shrink it, and have a quarter of the patience")
	flag.IntVar(&o.jobs, "jobs", o.jobs, "runs at a time; a run mostly waits")
	flag.DurationVar(&o.patience, "patience", 2*time.Minute, "how long an operation, and the mesh after it, may take")
	flag.DurationVar(&o.shrink, "shrink", 5*time.Minute, "how long to shrink each failing scenario; 0 does not")
	flag.BoolVar(&o.keepGoing, "keep-going", false, "go on after a finding, without the flows that it is about")
	flag.StringVar(&o.keep, "keep", "bin/robustness", "`directory` for the scenarios and logs of failures")
	flag.Parse()
	if o.failFast {
		o.shrink = 0
		o.patience /= 4
	}
	o.logf = func(format string, args ...any) {
		if *verbose {
			fmt.Printf(format+"\n", args...)
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	if *histories < 0 && flag.NArg() == 0 {
		*histories = *seeds / 10
	}
	broken, err := o.run(ctx, flag.Args(), cmp.Or(*seed, 1+rand.Uint64N(1_000_000_000)), *seeds, *histories)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
	if broken > 0 {
		os.Exit(3)
	}
}

// run plays the histories and then the scenarios, and returns how many were broken.
func (o options) run(ctx context.Context, files []string, first uint64, seeds, histories int) (broken int, err error) {
	scenarios, err := load(files, first, seeds)
	if err == nil && len(scenarios) == 0 && histories <= 0 {
		err = errors.New("want -seeds or -histories above zero")
	}
	if err = errors.Join(err, netlab.Elevate(), o.findPrograms()); err != nil {
		return 0, err
	}
	if histories > 0 {
		broken, err = o.runHistories(ctx, first, histories, os.Stdout)
	}
	if err != nil || len(scenarios) == 0 {
		return broken, err
	}
	more, err := o.runAll(ctx, scenarios, os.Stdout)
	return broken + more, err
}

// load reads the scenarios of the files, or draws those of the seeds if there is no file.
func load(files []string, first uint64, seeds int) (scenarios []scenario.Scenario, err error) {
	for _, name := range files {
		var sc scenario.Scenario
		text, err := os.ReadFile(name)
		if err == nil {
			err = json.Unmarshal(text, &sc)
		}
		if err != nil {
			return nil, fmt.Errorf("scenario %s: %w", name, err)
		}
		scenarios = append(scenarios, sc.Valid())
	}
	for i := 0; i < seeds && len(files) == 0; i++ {
		scenarios = append(scenarios, scenario.Generate(first+uint64(i)))
	}
	return scenarios, nil
}

// findPrograms makes the paths of the programs absolute.
func (s *settings) findPrograms() (err error) {
	for _, program := range []*string{&s.meshd, &s.released} {
		if *program, err = exec.LookPath(*program); err != nil {
			return err
		}
		if *program, err = filepath.Abs(*program); err != nil {
			return err
		}
	}
	return nil
}

// errBroken cancels the other runs.
var errBroken = errors.New("a seed is broken")

// runAll runs the scenarios, and returns the number of those that broke an invariant.
func (o options) runAll(ctx context.Context, scenarios []scenario.Scenario, out io.Writer) (broken int, err error) {
	fmt.Fprintf(out, "robustness: %d seeds from SEED=%d on\n", len(scenarios), scenarios[0].Seed)
	var mu sync.Mutex
	finished := 0
	coverage, verdicts := make(scenario.Coverage), make(map[model.Result]int)
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(max(o.jobs, 1))
	for _, sc := range scenarios {
		g.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			began := time.Now()
			res, err := execute(ctx, o.settings, sc)
			report := fmt.Sprintf("seed %d: ok after %v; forbidden flows stopped within %v\n",
				sc.Seed, time.Since(began).Round(time.Second), res.slowest.Round(10*time.Millisecond))
			if err == nil && res.findings != nil {
				report, err = o.investigate(ctx, sc, res)
			}
			if err != nil {
				return fmt.Errorf("seed %d: %w", sc.Seed, err)
			}
			mu.Lock()
			defer mu.Unlock()
			fmt.Fprint(out, report)
			finished++
			for verdict, n := range res.verdicts {
				verdicts[verdict] += n
			}
			if res.findings != nil {
				broken++
			} else {
				coverage.Add(sc) // a broken run has left events out
			}
			if broken > 0 && o.failFast {
				return errBroken
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil && !errors.Is(err, errBroken) {
		return broken, err
	}
	fmt.Fprint(out, summary(finished, broken, coverage, verdicts))
	return broken, nil
}

func summary(seeds, broken int, coverage scenario.Coverage, verdicts map[model.Result]int) string {
	var b strings.Builder
	all, undecided := 0, 0
	for _, v := range slices.SortedFunc(maps.Keys(verdicts), func(a, b model.Result) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) }) {
		fmt.Fprintf(&b, "%8d %s: %s\n", verdicts[v], v.Verdict, v.Reason)
		if all += verdicts[v]; v.Verdict == model.Either {
			undecided += verdicts[v]
		}
	}
	missing, possible := coverage.Missing()
	if len(missing) > 0 && len(missing) < possible/10 {
		fmt.Fprintf(&b, "pairs not covered: %s\n", strings.Join(missing, " "))
	}
	// Both shares are rounded to the worse side.
	fmt.Fprintf(&b, "robustness: seeds %d broken %d, pairs covered %d %%, undecided %d %%\n",
		seeds, broken, 100*(possible-len(missing))/possible, (100*undecided+max(all, 1)-1)/max(all, 1))
	return b.String()
}

// investigate shrinks a failing scenario, keeps it with the daemons' logs, and returns the report.
func (o options) investigate(ctx context.Context, sc scenario.Scenario, res result) (string, error) {
	report := fmt.Sprintf("seed %d: BROKEN\n%s", sc.Seed, res)
	ctx, cancel := context.WithTimeout(ctx, o.shrink)
	defer cancel()
	first, hasty := res.findings[0], o.settings
	hasty.keepGoing, hasty.logf = false, func(string, ...any) {}
	hasty.patience /= 4 // most attempts that fail wait for all of it
	sc = scenario.Shrink(sc, func(smaller scenario.Scenario) bool {
		if ctx.Err() != nil {
			return false
		}
		again, err := execute(ctx, hasty, smaller)
		same := err == nil && slices.ContainsFunc(again.findings, func(f finding) bool { return f.invariant == first.invariant && f.subject == first.subject })
		if same {
			res = again
		}
		return same
	})
	name := filepath.Join(o.keep, fmt.Sprint(sc.Seed))
	text, err := json.MarshalIndent(sc, "", "  ")
	err = errors.Join(err, os.MkdirAll(o.keep, 0o755), os.WriteFile(name+".json", text, 0o644), os.WriteFile(name+".log", []byte(res.logs), 0o644))
	return report + fmt.Sprintf("  the smallest scenario found for the first finding is in %s.json, with its logs in %[1]s.log:\n    %s\n",
		name, strings.ReplaceAll(strings.TrimSpace(sc.String()), "\n", "\n    ")), err
}

// String has one finding of each class.
func (res result) String() string {
	var b strings.Builder
	shown, step := make(map[string]bool), ""
	for _, f := range res.findings {
		class := f.invariant + f.class
		if shown[class] {
			continue
		}
		if shown[class] = true; f.step != step {
			step = f.step
			fmt.Fprintf(&b, "  after %q:\n", step)
		}
		fmt.Fprintf(&b, "    %s: %s: %s\n", f.invariant, f.subject, f.text)
	}
	return b.String()
}
