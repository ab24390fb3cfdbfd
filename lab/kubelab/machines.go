//go:build linux

package kubelab

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// StartMachines starts a world without Kubernetes, in which the routers of a topology are Debian machines with systemd.
// [World.Host] returns them; the other hosts are in [World.Net]. It has no operator. Its cache, lock and cgroups are
// its own, so it can run beside a world of [Start].
func StartMachines(ctx context.Context, topology netlab.Topology, logf func(format string, args ...any)) (*World, error) {
	w := &World{lab: machinesLab, options: Options{Hosts: topology.Routers(), Logf: logf}, hosts: make(map[string]*Host)}
	if err := w.startMachines(ctx, topology); err != nil {
		return nil, errors.Join(fmt.Errorf("start machines: %w", err), w.Close())
	}
	return w, nil
}

func (w *World) startMachines(ctx context.Context, topology netlab.Topology) error {
	c, err := w.claim()
	if err != nil {
		return err
	}
	source, err := sourceFolder(ctx, c)
	if err != nil {
		return err
	}
	w.assets = &Assets{cache: c, own: filepath.Join(c.dir, "own")}
	if err := c.build(ctx, source, program{"labinit", "./labinit"}, "-s -w", w.assets.own); err != nil {
		return err
	}
	if w.assets.root, err = c.root(ctx); err != nil {
		return err
	}
	if w.net, err = netlab.Start(ctx, topology); err != nil {
		return err
	}
	keys, err := newKeys(topology)
	if err != nil {
		return err
	}
	for _, name := range w.options.Hosts {
		h := w.newBox(name)
		h.box.spec.Lower, h.box.spec.Init, h.systemd = []string{w.assets.root}, systemdInit, true
		w.hosts[name] = h
	}
	return bootAll(ctx, slices.Collect(maps.Values(w.hosts)), keys)
}
