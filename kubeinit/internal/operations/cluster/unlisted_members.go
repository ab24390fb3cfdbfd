package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
)

// A host that is deleted from the inventory without a reset stays a member of the mesh, and keeps its access. Apply finds
// such unlisted members, and revokes them.

// revocableMembers returns the members of the mesh that kubeinit has enrolled, and that neither the inventory nor the cluster has.
// A Node or an etcd member is never revoked, because an outdated inventory must not cut such a host off.
// In any case of doubt, the member stays and revocableMembers only warns.
func (s *session) revocableMembers(ctx context.Context) []mesh.Unlisted {
	d, _ := readDecisions(ctx, s.inv, s.hosts) // newBuild reports damaged decisions
	unlisted, err := mesh.FindUnlisted(ctx, s.inv, s.hosts, d)
	if err != nil {
		s.warn(fmt.Sprintf("the members of the mesh are not compared with the inventory: %v", err))
		return nil
	}
	return slices.DeleteFunc(unlisted, func(u mesh.Unlisted) bool { return s.mustKeepMember(ctx, u) })
}

// mustKeepMember reports whether a member that the inventory lacks must stay in the mesh. If so, it warns with the reason.
func (s *session) mustKeepMember(ctx context.Context, u mesh.Unlisted) bool {
	p := u.Problem("") // the argument is the command that revokes a proven member, which these warnings do not show
	switch used, err := s.isInCluster(ctx, u.Name); {
	case err != nil:
		s.warn(fmt.Sprintf("%s; it stays, because the cluster may need it: %v", p.Text, err))
	case used:
		s.warn(fmt.Sprintf("%s; it stays while it is a Node or an etcd member", p.Text))
	case !u.Proven: // only the name suggests that kubeinit has enrolled the member
		s.warn(p.Text + "; " + p.Fix)
	default:
		return false
	}
	return true
}

// isInCluster reports whether a host that the inventory lacks is a Node or an etcd member.
func (s *session) isInCluster(ctx context.Context, name string) (bool, error) {
	nodes, err := status.UnlistedNodes(ctx, s.inv, s.hosts)
	if err != nil || slices.Contains(nodes, name) {
		return true, err
	}
	member, err := etcd.IsMember(ctx, s.apiClient(), name)
	if errors.Is(err, kube.ErrNoCluster) {
		return false, nil
	}
	return member, err
}

// warnOfUnlistedMembers names the revocable members, in a run that does not revoke them.
func (s *session) warnOfUnlistedMembers(ctx context.Context) {
	for _, u := range s.revocableMembers(ctx) {
		s.warn(u.Problem("").Text + "; kubeinit apply revokes it, unless it has --limit or --plan")
	}
}

// revokeUnlisted asks for consent, and revokes the members that have left the inventory. A restore revokes none of them,
// because only the restored cluster knows its Nodes.
func (a *Apply) revokeUnlisted(ctx context.Context, s *session) error {
	switch {
	case s.restoring:
		return nil
	case a.Plan != "" || len(a.Selection.Limit) > 0:
		s.warnOfUnlistedMembers(ctx)
		return nil
	}
	unlisted := s.revocableMembers(ctx)
	if len(unlisted) == 0 {
		return nil
	}
	if err := s.confirmDestructive(ctx, phase.Plan{}, func() error {
		for _, u := range unlisted {
			s.warn("will be lost: the membership of " + u.Name + " in the mesh, because the inventory no longer lists that host")
		}
		return s.console.confirmUnless(a.Yes, "Revoke these members?")
	}); err != nil {
		return err
	}
	for _, u := range unlisted {
		if err := u.Revoke(ctx, s.inv, s.hosts); err != nil {
			return err
		}
	}
	return nil
}
