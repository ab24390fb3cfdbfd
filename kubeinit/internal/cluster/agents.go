package cluster

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"path"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/preflight"
)

// uploads is how many hosts get the program at the same time.
const uploads = 4

// lend puts the program on hosts that do not have it, and returns a function
// that takes it away again from those.
func lend(ctx context.Context, hosts map[string]host.Host, agents programs) (takeBack func(context.Context) error, err error) {
	var (
		mu   sync.Mutex
		lent []host.Host
		g    errgroup.Group
	)
	g.SetLimit(uploads)
	for name, h := range hosts {
		p, found := agents[name]
		if !found {
			continue
		}
		g.Go(func() error {
			_, err := h.Stat(ctx, p.Path())
			if err == nil || !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			mu.Lock()
			lent = append(lent, h)
			mu.Unlock()
			f, err := p.Open()
			if err != nil {
				return err
			}
			defer f.Close()
			return h.Upload(ctx, p.Path(), f, p.Size, 0o755)
		})
	}
	err = g.Wait()
	takeBack = func(ctx context.Context) error {
		var g errgroup.Group
		for _, h := range lent {
			p := agents[h.Name()]
			g.Go(func() error {
				if err := h.Remove(ctx, p.Path()); err != nil {
					return err
				}
				// Only if they are empty, and what made them was this.
				_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", "rmdir " + host.Quote(path.Dir(p.Path())) + " && rmdir " + host.Quote(journal.Dir) + "; true"}})
				return err
			})
		}
		return g.Wait()
	}
	if err != nil {
		return nil, errors.Join(err, takeBack(context.WithoutCancel(ctx)))
	}
	return takeBack, nil
}

// observe looks at the hosts, and lets them measure the ways between them. The program lies
// there from now on, and does what else there is to do.
func observe(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, agents programs, progress func(done, all int)) (preflight.Report, error) {
	startAgents(ctx, hosts, agents)
	skipped := map[string]error{}
	for _, h := range inv.Hosts {
		if hosts[h.Name] == nil {
			skipped[h.Name] = preflight.ErrSkipped
		}
	}
	return preflight.Run(ctx, inv, hosts, preflight.Options{Away: skipped, Agent: agents.probe, Progress: progress})
}

// observed is what package plan wants to know of a report.
func observed(r *preflight.Report) plan.Observed {
	o := plan.Observed{Hosts: map[string]plan.HostFacts{}}
	for _, h := range r.Hosts {
		if h.Reason == preflight.ReasonSkipped {
			continue
		}
		var f plan.HostFacts
		if h.Facts != nil {
			f.Kubernetes = strings.TrimPrefix(h.Facts.Versions["kubeadm"], "v")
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

// startAgents starts the uploaded kubeinit binary as an agent on each host. Inspecting a
// cluster takes hundreds of commands per host, and installing it thousands.
func startAgents(ctx context.Context, hosts map[string]host.Host, agents programs) {
	var (
		wg   sync.WaitGroup
		mu   sync.Mutex
		lent = make(map[string]host.Host, len(hosts))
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
			lent[name] = h
		})
	}
	wg.Wait()
	maps.Copy(hosts, lent)
}
