package cluster

import (
	"context"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Defragment frees the unused space in etcd's databases. It takes the cluster lock and asks for confirmation first,
// because etcd loses its old revisions if it has reached its quota.
func Defragment(ctx context.Context, c Console, o Options) error {
	config := sessionConfig{file: o.File, locked: true, breakLock: o.BreakLock}
	return config.withSession(ctx, c, func(ctx context.Context, s *session) error {
		ask := func() error {
			return s.confirmLosses(o.Yes, "Defragment etcd?", "etcd's history of old revisions, if etcd has reached its quota")
		}
		if err := s.confirmDestructive(ctx, phase.Plan{}, ask); err != nil {
			return err
		}
		return etcd.Defragment(ctx, s.inv, s.hosts, c.println)
	})
}
