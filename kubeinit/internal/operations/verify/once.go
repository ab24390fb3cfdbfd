package verify

import (
	"context"
	"errors"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Once runs the checks of the pod network and of the DNS and API Services a single time, on the nodes of
// c.Inventory. It changes nothing and does not wait for a recovery.
func Once(ctx context.Context, c Config) (pods, services error) {
	if c.Inventory.Cluster.CNI.Mode == inventory.CNINone {
		return nil, nil
	}
	b := &checker{cfg: c}
	addons := &addons{api: c.API, warn: c.Warn}
	nodes := c.Inventory.Nodes()
	var wg sync.WaitGroup
	if check := b.podCheck(); check != nil {
		wg.Go(func() {
			pods = check.run(ctx, nil)
			if c.Decisions.Second != nil {
				pods = errors.Join(pods, check.withRanges(c.Decisions.Second.NodeRanges).run(ctx, nil))
			}
		})
	}
	errs := make([]error, len(nodes)+1) // the result for CoreDNS, and then a result for each node
	replicas := func(ctx context.Context, _ host.Host) error { return checkCoreDNS(ctx, c.API, c.Skipped) }
	errs[0] = addons.needing(replicas, kube.KubeProxy, kube.CoreDNS)(ctx, nil)
	for i, n := range nodes {
		wg.Go(func() {
			check := addons.needing(b.serviceCheck().run, kube.KubeProxy, kube.CoreDNS, kube.DNSService)
			errs[i+1] = check(ctx, c.Hosts[n.Name])
		})
	}
	wg.Wait()
	return pods, errors.Join(errs...)
}
