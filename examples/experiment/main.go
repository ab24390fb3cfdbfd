// Experiment measures how long containers take to start when their sites are far apart: set the
// distance, apply a manifest, wait, delete it, repeat, plot. A killed run goes on where it was.
//
// With -lab it builds its cluster in the laboratory; this is make experiment. Without, it runs
// on a gateway that has kubectl, and lab.go can be left out of a copy.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"
)

var (
	runs     = flag.Int("runs", 5, "of each count at each delay")
	counts   = flag.String("counts", "4,20,100", "numbers of containers")
	delays   = flag.String("delays", "100ms,300ms,500ms", "between sites, each way")
	manifest = flag.String("manifest", "examples/experiment/deployment.yaml", "a Deployment named and labelled experiment, with $COUNT in it")
	out      = flag.String("out", "results", "folder for runs.csv, table.md and plot.svg")
	inLab    = flag.Bool("lab", false, "build a cluster in the laboratory, with bin/meshd and bin/kubeinit")
)

// shell runs meshd or kubectl, and returns what it printed.
type shell func(ctx context.Context, stdin string, args ...string) ([]byte, error)

func local(ctx context.Context, stdin string, args ...string) ([]byte, error) {
	c := exec.CommandContext(ctx, args[0], args[1:]...)
	c.Stdin = strings.NewReader(stdin)
	return c.CombinedOutput()
}

func (sh shell) do(ctx context.Context, stdin, command string) error {
	if said, err := sh(ctx, stdin, strings.Fields(command)...); err != nil {
		return fmt.Errorf("%s: %w: %s", command, err, said)
	}
	return nil
}

// trial is one run.
type trial struct {
	delay      time.Duration
	count, run int
}

// measure is the experiment.
func (sh shell) measure(ctx context.Context, t trial, manifest string) (time.Duration, error) {
	if err := sh.do(ctx, "", "meshd impair set --all --to * --for 20m --delay "+t.delay.String()); err != nil {
		return 0, err
	}
	began := time.Now()
	if err := sh.do(ctx, strings.ReplaceAll(manifest, "$COUNT", strconv.Itoa(t.count)), "kubectl apply -f -"); err != nil {
		return 0, err
	}
	err := sh.do(ctx, "", "kubectl rollout status deployment/experiment --timeout 15m")
	return time.Since(began), err
}

// tidy ends the distance first: nobody measures how long pods take to go.
func (sh shell) tidy(ctx context.Context) error {
	return errors.Join(sh.do(ctx, "", "meshd impair clear --all --to *"),
		sh.do(ctx, "", "kubectl delete deployment/experiment --ignore-not-found --cascade=foreground --timeout 10m"))
}

func (sh shell) repeat(ctx context.Context, trials []trial, r *results) error {
	if err := sh.tidy(ctx); err != nil { // after a run that was killed
		return err
	}
	for i, t := range trials {
		fmt.Printf("%d of %d: %v, %d containers, run %d: ", i+1, len(trials), t.delay, t.count, t.run)
		took, err := sh.measure(ctx, t, r.manifest)
		if err == nil {
			fmt.Printf("%.1f s\n", took.Seconds())
			err = r.add(t, took.Seconds())
		}
		if err := errors.Join(err, sh.tidy(context.WithoutCancel(ctx))); err != nil {
			return err
		}
	}
	return nil
}

// missing are the trials without a result. Runs take turns, so that a drift of the machines meets all alike.
func missing(r *results) (trials []trial, err error) {
	for run := 1; run <= *runs; run++ {
		for d := range strings.SplitSeq(*delays, ",") {
			for c := range strings.SplitSeq(*counts, ",") {
				t := trial{run: run}
				if t.delay, err = time.ParseDuration(d); err != nil || t.delay < 0 || t.delay%time.Millisecond != 0 {
					return nil, fmt.Errorf("delay %q: want whole milliseconds, such as 100ms", d)
				}
				if t.count, err = strconv.Atoi(c); err != nil || t.count < 1 {
					return nil, fmt.Errorf("count %q: want a number from 1 on", c)
				}
				if _, done := r.seconds[t]; !done {
					trials = append(trials, t)
				}
			}
		}
	}
	return trials, nil
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	r, err := openResults(*out, *manifest)
	if err != nil {
		return err
	}
	trials, err := missing(r)
	if err != nil {
		return err
	}
	fmt.Printf("%d runs are in %s, %d to go\n", len(r.seconds), *out, len(trials))
	if len(trials) > 0 && *inLab {
		err = withLab(ctx, func(sh shell) error { return sh.repeat(ctx, trials, r) })
	} else if len(trials) > 0 {
		err = shell(local).repeat(ctx, trials, r)
	}
	return errors.Join(err, r.report())
}

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "experiment:", err)
		os.Exit(1)
	}
}
