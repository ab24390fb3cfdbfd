// Package kubeharness has the setup and the teardown of the demos that build a Kubernetes cluster.
package kubeharness

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// Config describes the laboratory of a demo.
type Config struct {
	kubelab.Options
	Timeout time.Duration // begins when the machines have booted; zero means none
	Collect string        // the directory for the logs of all machines after a failure; empty means none
}

// AddFlags defines -meshd, whose default is c.Meshd, and -collect.
func (c *Config) AddFlags() {
	flag.StringVar(&c.Meshd, "meshd", c.Meshd, "meshd program for the routers")
	flag.StringVar(&c.Collect, "collect", "", "directory for the logs of all machines after a failure")
}

// Run boots the machines, calls demo, and removes the machines. Run returns what the laboratory has left on this host.
func (c *Config) Run(ctx context.Context, out io.Writer, demo func(context.Context, *kubelab.World) error) (leftovers []string, err error) {
	options := c.Options
	options.Logf = func(format string, args ...any) { fmt.Fprintf(out, format+"\n", args...) }
	world, err := kubelab.Start(ctx, options)
	if err != nil {
		return nil, err
	}
	if c.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.Timeout)
		defer cancel()
	}
	if err = demo(ctx, world); err != nil {
		err = errors.Join(err, c.CollectLogs(ctx, world))
	}
	err = errors.Join(err, world.Close())
	if leftovers = world.Leftovers(); err != nil && len(leftovers) > 0 {
		err = errors.Join(err, fmt.Errorf("left over: %q", leftovers))
	}
	return leftovers, err
}

// Baseline is the state of the machines before a cluster is built: a snapshot for each name.
type Baseline map[string]string

// StartMesh connects the routers, and returns the state of the other machines in that mesh.
func StartMesh(ctx context.Context, world *kubelab.World) (Baseline, error) {
	if err := world.StartMesh(ctx, "acme"); err != nil {
		return nil, err
	}
	return world.Snapshots(ctx)
}

// Leftovers returns how the machines differ from the baseline now.
func (b Baseline) Leftovers(ctx context.Context, world *kubelab.World) ([]string, error) {
	now, err := world.Snapshots(ctx)
	if err != nil {
		return nil, err
	}
	return kubelab.DiffAll(b, now), nil
}

// CollectLogs saves the logs of all machines if c.Collect is set, also after ctx has ended.
func (c *Config) CollectLogs(ctx context.Context, world *kubelab.World) error {
	if c.Collect == "" {
		return nil
	}
	return world.Collect(context.WithoutCancel(ctx), c.Collect)
}
