package cluster

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// parallelUploads is the number of hosts to which kubeinit is uploaded at the same time.
const parallelUploads = 4

// observe gathers the facts of the hosts and probes the paths between them. It first starts the uploaded agents,
// which also run all later commands. A host of the inventory that is missing in hosts is reported as skipped.
func observe(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, agents programs, progress func(done, all int)) (preflight.Report, error) {
	startAgents(ctx, hosts, agents)
	skipped := map[string]error{}
	for _, h := range inv.Hosts {
		if hosts[h.Name] == nil {
			skipped[h.Name] = preflight.ErrSkipped
		}
	}
	return runPreflight(ctx, inv, hosts, agents, preflight.Options{Unreachable: skipped, Agent: agents.probeCommand, Progress: progress})
}

// observed converts a preflight report to the input of plan.Decide.
func observed(r *preflight.Report) plan.Observed {
	o := plan.Observed{Hosts: map[string]plan.HostFacts{}}
	for _, h := range r.Hosts {
		if h.Reason == preflight.ReasonSkipped {
			continue
		}
		var f plan.HostFacts
		if h.Facts != nil {
			f.Kubernetes = strings.TrimPrefix(h.Facts.Versions["kubeadm"], "v")
			for _, route := range h.Facts.Routes {
				isDefault := route.Prefix.Bits() == 0
				if isDefault && route.Via.IsValid() {
					f.Routers = append(f.Routers, route.Via)
				}
			}
		}
		if h.Agent != nil {
			f.Fsync = h.Agent.Fsync
		}
		o.Hosts[h.Name] = f
	}
	for _, p := range r.Pairs {
		x := plan.Pair{From: p.From, To: p.To, Probes: p.Answered, MTU: p.MTU}
		if p.RTT != nil {
			x.P50, x.P99 = p.RTT.P50, p.RTT.P99
		}
		o.Pairs = append(o.Pairs, x)
	}
	return o
}

// startAgents starts the uploaded kubeinit binary as an agent on each host, and replaces the entry in hosts by a Host that
// sends commands through that agent. This saves time: inspecting a cluster takes hundreds of commands per host, and
// installing a cluster takes thousands.
func startAgents(ctx context.Context, hosts map[string]host.Host, agents programs) {
	var (
		wg      sync.WaitGroup
		mu      sync.Mutex
		started = make(map[string]host.Host, len(hosts))
	)
	for name, h := range hosts {
		p, found := agents[name]
		if !found {
			continue
		}
		wg.Go(func() {
			h := host.StartAgent(ctx, h, []string{p.Path(), "agent", "work"})
			mu.Lock()
			defer mu.Unlock()
			started[name] = h
		})
	}
	wg.Wait()
	maps.Copy(hosts, started)
}

// runPreflight calls preflight.Run, and repeats the call if another run of kubeinit has interfered. The other run may hold
// the probe ports for some seconds. The other run also removes the kubeinit binary that it has uploaded, which this run may
// have relied on. runPreflight then uploads the binary again, and removes that upload before it returns.
//
// probe.RetryCollisions calls its function again if that function returns true.
func runPreflight(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, agents programs, o preflight.Options) (r preflight.Report, err error) {
	var cleanup cleanups
	probe.RetryCollisions(ctx, func() (collided bool) {
		r, err = preflight.Run(ctx, inv, hosts, o)
		if err != nil {
			return false
		}
		for _, h := range r.Hosts {
			collided = collided || h.Collided()
			p, found := agents[h.Name]
			agentFailed := h.AgentError != "" && !h.NoAgent
			if !found || !agentFailed {
				continue
			}
			if _, err := hosts[h.Name].Stat(ctx, p.Path()); !errors.Is(err, fs.ErrNotExist) {
				continue
			}
			// The binary has disappeared. If the new upload fails too, the report keeps the agent's error.
			if err := uploadAgent(ctx, hosts[h.Name], p, &cleanup); err == nil {
				collided = true
			}
		}
		return collided
	})
	return r, errors.Join(cmp.Or(err, ctx.Err()), cleanup.run(context.WithoutCancel(ctx)))
}
