//go:build linux

// Kube measures how long the reference deployment takes to become a cluster:
// with kubeinit, and with a script that runs the same commands of kubeadm on the
// same machines one after another.
//
//	go run ./lab/bench/kube -doc docs/dev/benchmarks.md
//
// Every single measurement is done in a fresh laboratory. It needs root, 4 GiB of
// memory, bin/kubeinit and bin/meshd, and the first time half an hour.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/lab/generated"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// target is the make target that writes the document.
const target = "make bench-kube"

type options struct {
	rounds          int
	doc             string
	kubeinit, meshd string
	earlier         string // kubeinit program of another revision; empty: none
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		stop()
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, out io.Writer) (err error) {
	var o options
	flags := flag.NewFlagSet("kube", flag.ContinueOnError)
	flags.IntVar(&o.rounds, "rounds", 3, "measurements of each variant, in turn")
	flags.StringVar(&o.doc, "doc", "", "`document` to write the tables into; empty writes none")
	flags.StringVar(&o.kubeinit, "kubeinit", "bin/kubeinit", "kubeinit program of the operator")
	flags.StringVar(&o.earlier, "earlier", "", "kubeinit `program` of another revision to measure beside it")
	script := flags.Bool("script", true, "measure the script as well; a document needs it")
	flags.StringVar(&o.meshd, "meshd", "bin/meshd", "meshd program of the routers")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if o.rounds < 1 {
		return errors.New("-rounds: want 1 or more")
	}
	if !*script {
		if o.doc != "" || o.earlier == "" {
			return errors.New("-script=false: want -earlier, and no -doc")
		}
		variants = slices.DeleteFunc(variants, func(w variant) bool { return w.name == "script" })
	}
	if o.kubeinit, err = filepath.Abs(o.kubeinit); err != nil {
		return err
	}
	if o.earlier != "" {
		if o.earlier, err = filepath.Abs(o.earlier); err != nil {
			return err
		}
		variants = append(variants, variant{name: earlier, containerd: kubelab.ContainerdStock, build: func(ctx context.Context, w *kubelab.World, o options) (figure, error) {
			o.kubeinit = o.earlier
			return withKubeinit(ctx, w, o)
		}})
	}
	if o.doc != "" { // before all the work
		if _, err := generated.Replace(o.doc, target, ""); err != nil {
			return err
		}
	}
	all, err := measureAll(ctx, o, out)
	if err != nil {
		return err
	}
	text := markdown(all, time.Now())
	fmt.Fprintf(out, "\n%s\n", text)
	if o.doc == "" {
		return nil
	}
	return generated.Write(o.doc, target, text)
}

// earlier is the name of the variant with another revision.
const earlier = "kubeinit, earlier"

// limit bounds one measurement.
const limit = 15 * time.Minute

// variants are measured in turn; every round begins with another one.
var variants = []variant{
	{name: "kubeinit", containerd: kubelab.ContainerdStock, build: withKubeinit},
	{name: "script", containerd: kubelab.ContainerdConfigured, build: withScript},
}

// variant is how a cluster is built.
type variant struct {
	name       string
	containerd kubelab.ContainerdState
	build      func(context.Context, *kubelab.World, options) (figure, error)
}

// figure is what one measurement gave.
type figure struct {
	variant string
	round   int
	took    time.Duration // from the start of kubeadm init to the last node's becoming ready
	usage   kubelab.Usage // of the machines: processor time since before, memory at the end
	phases  []phase       // of kubeinit
	own     kubelab.Usage // of kubeinit's process; memory at its most
}

// phase is a part of kubeinit's work.
type phase struct {
	name string
	took time.Duration
}

func measureAll(ctx context.Context, o options, out io.Writer) ([]figure, error) {
	var all []figure
	for round := range o.rounds {
		order := slices.Clone(variants)
		if round%2 == 1 {
			slices.Reverse(order)
		}
		for _, w := range order {
			f, err := measure(ctx, w, o)
			if err != nil {
				return nil, fmt.Errorf("round %d, %s: %w", round+1, w.name, err)
			}
			f.variant, f.round = w.name, round
			fmt.Fprintf(out, "round %d, %-17s  %.0f s to seven nodes, %.0f s of the processors, %.0f MiB\n",
				round+1, w.name, f.took.Seconds(), f.usage.CPU.Seconds(), float64(f.usage.Memory)/(1<<20))
			all = append(all, f)
		}
	}
	return all, nil
}

// measure builds one cluster in a fresh laboratory.
func measure(ctx context.Context, w variant, o options) (f figure, err error) {
	world, err := kubelab.Start(ctx, kubelab.Options{Meshd: o.meshd, Containerd: w.containerd})
	if err != nil {
		return figure{}, err
	}
	defer func() { err = errors.Join(err, world.Close()) }()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if err := world.StartMesh(ctx, "acme"); err != nil {
		return figure{}, err
	}
	return w.build(ctx, world, o)
}

// typed is what has to be typed for the same version of Kubernetes.
func typed() string {
	if v := os.Getenv(kubelab.VersionVariable); v != "" {
		return target + " " + kubelab.VersionVariable + "=" + v
	}
	return target
}
