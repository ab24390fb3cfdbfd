package cluster

import (
	"context"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
)

// Status reads the state of a cluster from the hosts that are reachable, and passes it to show. Errors with
// the IDs in ignore are warnings.
func Status(ctx context.Context, c Console, file string, ignore []string, show func(status.Cluster) error) error {
	reach := func(ctx context.Context, s *session) error {
		return s.require(ctx, func(*inventory.Host) bool { return false })
	}
	return sessionConfig{file: file, reach: reach}.use(ctx, c, func(ctx context.Context, on *session) error {
		d, err := readDecisions(ctx, on.inv, on.hosts)
		if err != nil {
			on.warn(err.Error()) // only the network tests need the decisions, and a finding says that they did not run
		}
		w, err := thisWorkstation()
		if err != nil {
			return err
		}
		own, _ := w.agents(ctx, on.inv, on.hosts) // a node without a program gets a finding
		s, err := status.Read(ctx, status.Config{File: file, Inventory: on.inv, Hosts: on.hosts, Decisions: d, Programs: own})
		if err != nil {
			return err
		}
		for i, f := range s.Findings {
			if slices.Contains(ignore, f.ID) {
				s.Findings[i].Severity = preflight.SeverityWarning
			}
		}
		return show(s)
	})
}

// Defragment frees the unused space in etcd's databases.
func Defragment(ctx context.Context, c Console, o Options) error {
	return sessionConfig{file: o.File, locked: true, breakLock: o.BreakLock}.use(ctx, c, func(ctx context.Context, s *session) error {
		if err := s.guard(ctx, phase.Plan{}, func() error {
			return s.confirmLosses(o.Yes, "Defragment etcd?", "etcd's history of old revisions, if etcd has reached its quota")
		}); err != nil {
			return err
		}
		return etcd.Defragment(ctx, s.inv, s.hosts, c.println)
	})
}
