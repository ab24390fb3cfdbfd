package cluster

import (
	"context"

	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/status"
)

// Status reads the state of a cluster from the hosts that are reachable, and passes it to show.
func Status(ctx context.Context, c Console, file string, show func(status.Cluster) error) error {
	reach := func(ctx context.Context, s *session) error {
		return s.require(ctx, func(*inventory.Host) bool { return false })
	}
	return sessionConfig{file: file, reach: reach}.use(ctx, c, func(ctx context.Context, on *session) (err error) {
		s := status.Read(ctx, on.inv, on.hosts)
		if s.Manual, err = manualSteps(ctx, on.inv, on.hosts); err != nil {
			return err
		}
		return show(s)
	})
}
