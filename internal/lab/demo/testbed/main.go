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
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo-testbed:", err)
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			os.Exit(max(1, exit.ExitCode()))
		}
		os.Exit(1)
	}
}

// limit is how long the demo may take once the machines have booted.
const limit = 30 * time.Minute

func run(ctx context.Context, args []string, out io.Writer) error {
	flags := flag.NewFlagSet("demo-testbed", flag.ContinueOnError)
	bin := flags.String("bin", "bin", "directory with meshd, kubeinit, planet-agent and kubectl-planet")
	examples := flags.String("examples", "examples/experiments", "directory with the experiments")
	collect := flags.String("collect", "", "directory for the logs of all machines if something does not work")
	keep := flags.Bool("keep", false, "only build the cluster, and keep it until SIGINT or SIGTERM")
	execute := flags.Bool("exec", false, "only build the cluster, and run the program in the arguments as its operator")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *execute != (flags.NArg() > 0) || *execute && *keep {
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
	if l.world, err = kubelab.Start(ctx, kubelab.Options{
		Hosts: []string{"master01", "node01", "node03", spare}, Meshd: filepath.Join(l.bin, "meshd"), Containerd: kubelab.ContainerdStock,
		Logf: func(format string, args ...any) { fmt.Fprintf(out, format+"\n", args...) },
	}); err != nil {
		return err
	}
	var r result
	switch {
	case *keep:
		err = l.keep(ctx)
	case *execute:
		err = l.exec(ctx, here, flags.Args())
	default:
		limited, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		r, err = l.demo(limited, absolute(*examples))
	}
	if err != nil && *collect != "" {
		err = errors.Join(err, l.world.Collect(context.WithoutCancel(ctx), *collect))
	}
	if err := errors.Join(err, l.world.Close()); err != nil || *keep || *execute {
		return err
	}
	r.leftovers = append(r.leftovers, l.world.Leftovers()...)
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
	for _, l := range r.leftovers {
		fmt.Fprintln(out, "left over:", l)
	}
	fmt.Fprintf(out, "\ndemo-testbed: tenants %d/%d, pairs %d/%d within tolerance, replay within %.1f %%, leftovers %d\n",
		r.finished, r.tenants, r.within, r.pairs, r.replayPercent, len(r.leftovers))
	if r.finished < r.tenants || r.pairs == 0 || r.within < r.pairs || r.replayPercent > replayTolerance || len(r.leftovers) > 0 {
		return errors.New("not everything works")
	}
	return nil
}

// demo shows everything, and takes the cluster down again.
func (l *lab) demo(ctx context.Context, examples string) (r result, err error) {
	before, err := l.world.Snapshots(ctx)
	if err != nil {
		return r, err
	}
	for _, step := range []func(context.Context) error{
		l.build, l.lend, l.addTenants, l.showIsolation,
		func(ctx context.Context) error { return l.experiment(ctx, examples, &r) },
		func(ctx context.Context) error { return l.takeDown(ctx, &r) },
	} {
		if err := step(ctx); err != nil {
			return r, err
		}
	}
	after, err := l.world.Snapshots(ctx)
	r.leftovers = append(r.leftovers, kubelab.DiffAll(before, after)...)
	return r, err
}
