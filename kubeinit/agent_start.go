package main

import (
	"context"
	"maps"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/steps"
)

// startAgents has the program, which is there, wait for work on each of the hosts: looking at
// a cluster takes some hundred commands on each, and building it some thousand.
func startAgents(ctx context.Context, hosts map[string]host.Host, p steps.Program) {
	var (
		wg   sync.WaitGroup
		mu   sync.Mutex
		lent = make(map[string]host.Host, len(hosts))
	)
	for name, h := range hosts {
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
