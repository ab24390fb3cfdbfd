package command

import (
	"context"
	"maps"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
)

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
