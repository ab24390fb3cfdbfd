package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// Check runs the preflight checks, and passes the report to show. It also passes the findings that package preflight
// cannot derive from the report: missing manual steps, hosts of other clusters, and an unfit bundle.
//
// Check opens no session, because it must work with broken hosts. A host that is unreachable or cannot get an agent
// becomes a finding, and the other hosts are still checked. Check removes the agents that it has uploaded.
func Check(
	ctx context.Context, c Console, file string, inv *inventory.Inventory, show func(*preflight.Report, []preflight.Finding) error,
) (err error) {
	warnOfInventory(inv, c.Warn)
	hosts, closeAll, err := c.Connect(inv)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeAll()) }()
	host.Login(ctx, maps.Values(hosts))
	w, err := thisWorkstation()
	if err != nil {
		return err
	}
	// o.Unreachable collects the errors of the unreachable hosts, and o.NoAgent those of the hosts that cannot get an agent.
	o := preflight.Options{Unreachable: map[string]error{}}
	eachHost(inv, len(inv.Hosts), func(h *inventory.Host) error { return preflight.Reach(ctx, hosts[h.Name]) }, o.Unreachable)
	for name := range o.Unreachable {
		delete(hosts, name)
	}
	if err := adoptPodSupernet(ctx, file, inv, controlPlanes(inv, hosts), c.Warn); err != nil {
		return err
	}
	agents, missing := w.findAgents(ctx, inv, hosts)
	o.Agent, o.NoAgent = agents.probeCommand, map[string]error{}
	var cleanup cleanups
	defer func() { err = errors.Join(err, cleanup.run(context.WithoutCancel(ctx))) }()
	eachHost(inv, parallelUploads, func(h *inventory.Host) error {
		if hosts[h.Name] == nil || !h.InCluster() {
			return nil // a host that is only a gateway needs no agent, because only its facts are read
		}
		// The report stores only the text of an error, so the hint becomes a part of that text.
		if err := missing[h.Name]; hintOf(err) != "" {
			return fmt.Errorf("%w%s%s", err, preflight.FixFollows, hintOf(err))
		} else if err != nil {
			return err
		}
		return uploadAgent(ctx, hosts[h.Name], agents[h.Name], &cleanup)
	}, o.NoAgent)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	r, err := runPreflight(ctx, inv, hosts, agents, o)
	if err != nil {
		return err
	}
	more, err := manualStepFindings(ctx, inv, hosts, &r)
	if err != nil {
		return err
	}
	more = append(more, ownershipFindings(ctx, inv, hosts, &r)...)
	return show(&r, append(more, bundleFindings(inv, &r)...))
}
