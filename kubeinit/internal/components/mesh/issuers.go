package mesh

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// secondIssuer chooses the host that becomes a further issuer of a mesh that kubeinit has founded, so that certificates are
// still renewed when the founder or its site is lost. It returns "" if no further issuer is needed, and for other meshes,
// whose owners choose their issuers.
//
// Another site than the founder's is preferred, and then a control plane: an issuer can admit and revoke any member, and control
// planes are trusted with the cluster anyway. For that reason, only a control plane becomes a third issuer.
func secondIssuer(inv *inventory.Inventory, looks []*hostState, founder *hostState) string {
	if hasGateways(inv) || founder.mesh != nil && (founder.mesh.Mesh.Name != inv.Cluster.Name || founder.knowsAbsentIssuer(inv, looks)) {
		return ""
	}
	const controlPlane, otherSite = 1, 2
	best, bestRank := "", -1
	least := 0
	for _, l := range looks {
		rank := 0
		if l.host.Is(inventory.ControlPlane) {
			rank += controlPlane
		}
		if l.host.Site != founder.host.Site {
			rank += otherSite
		}
		switch {
		case l == founder:
		case l.issuer && rank >= otherSite:
			return ""
		case l.issuer:
			least = otherSite + controlPlane
		case rank > bestRank:
			best, bestRank = l.host.Name, rank
		}
	}
	if bestRank < least {
		return ""
	}
	return best
}

// knowsAbsentIssuer reports whether a host of the inventory that this run leaves out is an issuer.
func (l *hostState) knowsAbsentIssuer(inv *inventory.Inventory, looks []*hostState) bool {
	return slices.ContainsFunc(l.mesh.Self.Issuers, func(name string) bool {
		return inv.Host(name) != nil && !slices.ContainsFunc(looks, func(o *hostState) bool { return o.host.Name == name })
	})
}

// hasGateways reports whether a site has gateways that kubeinit does not install.
func hasGateways(inv *inventory.Inventory) bool {
	return slices.ContainsFunc(inv.Sites, func(s inventory.Site) bool { return s.Mesh == inventory.MeshMeshd && len(s.Gateways) > 0 })
}

// IsIssuer reports whether a member is an issuer. A recovery leaves the keys of former issuers on disk, so the file counts
// only if meshd does not answer.
func IsIssuer(ctx context.Context, h host.Host) (bool, error) {
	if there, err := fileExists(ctx, h, meshState+"/issuer.key"); err != nil || !there {
		return false, err
	}
	s, err := readStatus(ctx, h)
	return err != nil || s.Self.Issuer, nil
}

// appointment makes a member an issuer. Its key goes away with its membership.
type appointment struct{ founder host.Host }

// String is the title of the step.
func (*appointment) String() string { return "second issuer of the mesh" }

// Observe asks the member.
func (a *appointment) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	if is, err := IsIssuer(ctx, h); is || err != nil {
		return nil, err
	}
	return []phase.Change{{What: a.String(), To: h.Name() + " may admit, renew and revoke members"}}, nil
}

// Apply asks the founder, which needs a moment to reach a member whose meshd has just started.
func (a *appointment) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	began := time.Now()
	for range kube.Attempts(ctx, reachPause) {
		_, err := a.founder.Run(ctx, host.Command{Args: []string{"meshd", "issuer", "add", "--yes", h.Name()}})
		if _, refused := errors.AsType[*host.ExitError](err); !refused {
			return err
		}
		if time.Since(began) > reachWait {
			return cli.Hint(fmt.Errorf("make %s an issuer: %w", h.Name(), err), fmt.Sprintf("on %s: meshd ping %s", a.founder.Name(), h.Name()))
		}
	}
	return context.Cause(ctx)
}

// Verify observes again.
func (a *appointment) Verify(ctx context.Context, h host.Host) error { return action.Verify(ctx, h, a) }

// Undo does nothing.
func (*appointment) Undo(context.Context, host.Host) error { return nil }
