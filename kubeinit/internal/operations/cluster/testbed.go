package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// addAgentImages sets in.Agent for the connected nodes of a test bed, from the builds of planet-agent beside kubeinit.
func addAgentImages(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, in *steps.Input) error {
	if !inv.Cluster.Testbed {
		return nil
	}
	w, err := thisWorkstation()
	if err != nil {
		return err
	}
	nodes := *inv
	nodes.Hosts = slices.DeleteFunc(slices.Clone(inv.Hosts), func(h inventory.Host) bool { return !h.IsNode() || in.Skipped[h.Name] })
	builds, missing := w.findPrograms(ctx, planetapi.Agent, &nodes, hosts)
	if len(missing) > 0 {
		return joinByHost(missing)
	}
	in.Agent = map[string]action.Images{}
	archives := map[string]action.Images{} // by the build's hash
	for name, p := range builds {
		if _, made := archives[p.SHA256]; !made {
			if archives[p.SHA256], err = steps.NewAgentArchive(p); err != nil {
				return fmt.Errorf("%s for %s: %w", planetapi.Agent, name, err)
			}
		}
		in.Agent[name] = archives[p.SHA256]
	}
	return nil
}
