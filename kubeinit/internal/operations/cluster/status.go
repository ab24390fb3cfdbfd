package cluster

import (
	"context"
	"os"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
)

// Status reads the state of a cluster from the reachable hosts, and passes that state to show. file is the path of the
// inventory. Findings whose IDs are in ignore get the severity of a warning.
func Status(ctx context.Context, c Console, file string, ignore []string, show func(status.Cluster) error) error {
	return sessionConfig{file: file, selectHosts: requireAnyControlPlane}.withSession(ctx, c, func(ctx context.Context, s *session) error {
		decisions, err := readDecisions(ctx, s.inv, s.hosts)
		if err != nil {
			s.warn(err.Error()) // only the network tests need the decisions, and a finding says that they did not run
		}
		s.warnOfMissingKey()
		w, err := thisWorkstation()
		if err != nil {
			return err
		}
		// The network tests run kubeinit on the nodes, so each node needs a kubeinit binary for its CPU architecture.
		// The errors are dropped, because status.Read reports a node without such a binary as a finding.
		binaries, _ := w.findAgents(ctx, s.inv, s.hosts)
		state, err := status.Read(ctx, status.Config{
			File: file, Inventory: s.inv, Hosts: s.hosts, Decisions: decisions, Programs: binaries, Backup: s.currentBackup(ctx),
		})
		if err != nil {
			return err
		}
		for i, f := range state.Findings {
			if slices.Contains(ignore, f.ID.String()) {
				state.Findings[i].Severity = preflight.SeverityWarning
			}
		}
		return show(state)
	})
}

// currentBackup returns the backup that the last apply has left on this workstation, or nil if none is found.
func (s *session) currentBackup(ctx context.Context) *status.Backup {
	file, err := s.currentBackupFile(ctx)
	if err != nil {
		return nil
	}
	info, err := os.Stat(file)
	if err != nil {
		return nil
	}
	return &status.Backup{File: file, Saved: info.ModTime()}
}
