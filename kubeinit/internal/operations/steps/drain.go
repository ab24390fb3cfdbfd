package steps

import (
	"context"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Drain evicts the pods of the named nodes, which are about to be reset, so that the pods stop in order and their volumes
// are detached. left is the inventory of the hosts that stay. A node that is not Ready cannot stop its pods, and is skipped.
func Drain(ctx context.Context, left *inventory.Inventory, hosts map[string]host.Host, names []string, warn func(string)) error {
	a := kube.NewClient(left, hosts, "")
	for _, name := range names {
		ready, err := nodeReady(ctx, a, name)
		if ready {
			warn("draining " + name)
			_, err = a.Kubectl(ctx, "drain", name, "--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout", "5m")
		}
		if err != nil {
			return cli.Hint(fmt.Errorf("drain %s: %w", name, err),
				"no host was reset; add --no-drain to reset it with its pods running, or keep it with kubectl uncordon "+name)
		}
	}
	return nil
}
