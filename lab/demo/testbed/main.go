// Testbed builds a Kubernetes cluster across three sites of a laboratory, and shows the test bed on it: an owner lends a
// server, two tenants run experiments at the same time under different planets, and one repeats its archive.
//
// It needs root, an idle machine for its delays to be exact and, the first time, half an hour.
// This is make demo-testbed.
//
//	testbed -keep                 build the cluster, and keep it until SIGINT or SIGTERM
//	testbed -exec PROGRAM ARGS    build the cluster, and run a program as its operator
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

var (
	config   = kubeharness.Config{Options: kubelab.Options{Containerd: kubelab.ContainerdStock, Hosts: []string{"master01", "node01", "node03", spare}}, Timeout: 30 * time.Minute}
	bin      = flag.String("bin", "bin", "directory with kubeinit, planet-agent, kubectl-planet and the default meshd")
	examples = flag.String("examples", "examples/experiments", "directory with the experiments")
	keep     = flag.Bool("keep", false, "only build the cluster, and keep it until SIGINT or SIGTERM")
	execute  = flag.Bool("exec", false, "only build the cluster, and run the program in the arguments as its operator")
)

func main() {
	config.AddFlags()
	harness.Main("demo-testbed", run)
}

func run(ctx context.Context, out io.Writer) (err error) {
	if *execute != (flag.NArg() > 0) || *execute && *keep {
		return errors.New("want -exec with a program, -keep, or neither")
	}
	here, err := os.Getwd()
	if err != nil {
		return err
	}
	absolute := func(dir string) string {
		if filepath.IsAbs(dir) {
			return dir
		}
		return filepath.Join(here, dir)
	}
	l := &lab{out: out, bin: absolute(*bin)}
	config.Meshd = cmp.Or(config.Meshd, filepath.Join(l.bin, "meshd"))
	if *keep || *execute {
		config.Timeout = 0
	}
	var r result
	leftovers, err := config.Run(ctx, out, func(ctx context.Context, world *kubelab.World) (err error) {
		l.world = world
		switch {
		case *keep:
			return l.keep(ctx)
		case *execute:
			return l.exec(ctx, here, flag.Args())
		}
		r, err = l.demo(ctx, absolute(*examples))
		return err
	})
	if err != nil || *keep || *execute {
		return err
	}
	r.leftovers = append(r.leftovers, leftovers...)
	return r.report(out)
}

// result is what the demo has measured.
type result struct {
	tenants, finished int
	pairs, within     int
	replayPercent     float64
	leftovers         []string
}

const replayTolerance = 10 // percent

func (r result) report(out io.Writer) error {
	err := errors.Join(harness.Budget(out, "pairs outside the RTT tolerance of 1 ms or 2 %", r.pairs-r.within, 0),
		harness.Budget(out, "deviation of the replay in percent", r.replayPercent, replayTolerance))
	if r.finished < r.tenants || r.pairs == 0 {
		err = errors.Join(err, errors.New("want a finished run of every tenant, with measured pairs"))
	}
	line := fmt.Sprintf("demo-testbed: tenants %d/%d, pairs %d/%d within tolerance, replay within %.1f %%,",
		r.finished, r.tenants, r.within, r.pairs, r.replayPercent)
	return errors.Join(err, harness.Conclude(out, line, r.leftovers))
}

// demo shows everything, and takes the cluster down again.
func (l *lab) demo(ctx context.Context, examples string) (r result, err error) {
	before, err := l.world.Snapshots(ctx)
	if err != nil {
		return r, err
	}
	if err := harness.Steps(ctx,
		l.build, l.lend, l.addTenants, l.showIsolation,
		func(ctx context.Context) error { return l.experiment(ctx, examples, &r) },
		func(ctx context.Context) error { return l.takeDown(ctx, &r) },
	); err != nil {
		return r, err
	}
	after, err := l.world.Snapshots(ctx)
	r.leftovers = append(r.leftovers, kubelab.DiffAll(before, after)...)
	return r, err
}
