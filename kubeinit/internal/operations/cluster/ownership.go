package cluster

import (
	"context"
	"errors"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// An inventory with a wrong address must not damage another cluster. Package ownership therefore reads from each host's
// journal and Kubernetes files which cluster the host belongs to. A conflict is a host with an installation that is not
// proven to belong to this cluster.

// checkOwnership fails if there is a conflict, or if a host does not answer. It runs before anything is written to a host,
// and no flag overrides it.
func (s *session) checkOwnership(ctx context.Context) (err error) {
	if s.ownership, err = ownership.Inspect(ctx, s.inv, s.hosts); err != nil {
		return err
	}
	return conflictsError(s.ownership.Conflicts())
}

// conflictsError joins the errors of the conflicts. It returns nil if there is no conflict.
func conflictsError(conflicts []*ownership.Conflict) error {
	var errs []error
	for _, c := range conflicts {
		errs = append(errs, c.Err())
	}
	return cli.Faults(errors.Join(errs...))
}

// conflicts returns the hosts of inv that are not proven to belong to this cluster. Unlike checkOwnership, it ignores the
// hosts that do not answer, so it suits the commands that also work while hosts are down.
func (s *session) conflicts(ctx context.Context, inv *inventory.Inventory) []*ownership.Conflict {
	ctx, cancel := context.WithTimeout(ctx, reachWait)
	defer cancel()
	c, _ := ownership.Inspect(ctx, inv, s.hosts) // the command itself reports a host that it needs and cannot reach
	return c.Conflicts()
}

// skipForeignPlanes removes the control planes of other clusters from s.inv, so that a read-only command takes no data or
// credentials from them. If no control plane is proven to belong to this cluster, skipForeignPlanes only warns.
// A lost journal therefore does not prevent a backup.
func (s *session) skipForeignPlanes(ctx context.Context) {
	planes := *s.inv
	planes.Hosts = slices.DeleteFunc(slices.Clone(planes.Hosts), func(h inventory.Host) bool { return !h.Is(inventory.ControlPlane) })
	conflicts := s.conflicts(ctx, &planes)
	allConflict := len(conflicts) == len(planes.Hosts)
	for _, c := range conflicts {
		if allConflict {
			s.warn(c.Text)
			continue
		}
		s.warn(c.Text + "; it is skipped")
		s.inv = withoutHosts(s.inv, []string{c.Host})
	}
}

// ownershipFindings returns a finding for each host that kubeinit installed for another cluster. Package preflight
// itself reports files that kubeinit did not install, and hosts that cannot be read.
func ownershipFindings(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, r *preflight.Report) (findings []preflight.Finding) {
	c, _ := ownership.Inspect(ctx, inv, hosts) // package preflight reports the hosts that fail
	for _, x := range c.Conflicts() {
		h := r.Host(x.Host)
		if h == nil || h.Facts == nil {
			continue
		}
		reportedByPreflight := !h.Facts.Member && len(h.Facts.Leftovers) > 0
		if !reportedByPreflight {
			findings = append(findings, preflight.Finding{
				ID: check.Leftovers, Severity: preflight.SeverityError, Hosts: []string{x.Host}, Text: x.Text, Fix: x.Fix,
			})
		}
	}
	return findings
}
