package cluster

import (
	"context"

	"github.com/planetmesh/planetmesh/kubeinit/internal/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/status"
)

// Status reads the state of a cluster from the hosts that are reachable, and passes it to show.
func Status(ctx context.Context, c Console, file string, show func(status.Cluster) error) error {
	reach := func(ctx context.Context, s *session) error {
		return s.require(ctx, func(*inventory.Host) bool { return false })
	}
	return sessionConfig{file: file, reach: reach}.use(ctx, c, func(ctx context.Context, on *session) error {
		d, err := readDecisions(ctx, on.inv, on.hosts)
		if err != nil {
			return err
		}
		s, err := status.Read(ctx, status.Config{File: file, Inventory: on.inv, Hosts: on.hosts, Decisions: d})
		if err != nil {
			return err
		}
		return show(s)
	})
}

// Defragment frees the unused space in etcd's databases.
func Defragment(ctx context.Context, c Console, file string, breakLock bool) error {
	return sessionConfig{file: file, locked: true, breakLock: breakLock}.use(ctx, c, func(ctx context.Context, s *session) error {
		return etcd.Defragment(ctx, kube.NewClient(s.inv, s.hosts, ""), c.println)
	})
}
