// Experiment is make experiment: it measures how long containers take to start when the mesh delays all packets between
// the sites of the lab's cluster, those of the kubelets too. That needs root on a gateway, so kubectl planet run cannot do
// it. An interrupted experiment resumes at the first missing run.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

var (
	runs     = flag.Int("runs", 5, "runs for each count and delay")
	counts   = flag.String("counts", "4,20,100", "numbers of containers")
	delays   = flag.String("delays", "100ms,300ms,500ms", "one-way delays between sites")
	manifest = flag.String("manifest", "lab/experiment/deployment.yaml",
		"a Deployment named and labelled experiment, with $COUNT and $IMAGE in it")
	out   = flag.String("out", "results", "directory for runs.csv, table.md and plot.svg")
	image = flag.String("image", kubelab.WebImage, "container image")
)

// trial is one run.
type trial struct {
	delay      time.Duration
	count, run int
}

// measure is the experiment.
func (c *cluster) measure(ctx context.Context, t trial, manifest string) (time.Duration, error) {
	if err := c.do(ctx, "", "meshd impair set --all --to * --for 20m --delay "+t.delay.String()); err != nil {
		return 0, err
	}
	began := time.Now()
	if err := c.do(ctx, strings.ReplaceAll(manifest, "$COUNT", strconv.Itoa(t.count)), "kubectl apply -f -"); err != nil {
		return 0, err
	}
	err := c.do(ctx, "", "kubectl rollout status deployment/experiment --timeout 15m")
	return time.Since(began), err
}

// cleanUp removes the delay first: the time to delete pods is not measured.
func (c *cluster) cleanUp(ctx context.Context) error {
	return errors.Join(c.do(ctx, "", "meshd impair clear --all --to *"),
		c.do(ctx, "", "kubectl delete deployment/experiment --ignore-not-found --cascade=foreground --timeout 10m"))
}

func repeat(ctx context.Context, trials []trial, r *results) (err error) {
	var c cluster
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.start(ctx); err != nil {
		return err
	}
	for i, t := range trials {
		fmt.Printf("%d of %d: %v, %d containers, run %d: ", i+1, len(trials), t.delay, t.count, t.run)
		took, err := c.measure(ctx, t, r.manifest)
		if err == nil {
			fmt.Printf("%.1f s\n", took.Seconds())
			err = r.add(t, took.Seconds())
		}
		if err := errors.Join(err, c.cleanUp(context.WithoutCancel(ctx))); err != nil {
			return err
		}
	}
	return nil
}

// missing lists the trials without a result. They are interleaved, so that a drift in performance affects all equally.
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
	r, err := openResults(*out, *manifest, *image)
	if err != nil {
		return err
	}
	trials, err := missing(r)
	if err != nil {
		return err
	}
	fmt.Printf("%d runs are in %s, %d to go\n", len(r.seconds), *out, len(trials))
	if len(trials) > 0 {
		err = repeat(ctx, trials, r)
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
