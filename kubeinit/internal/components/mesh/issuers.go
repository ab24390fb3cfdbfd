package mesh

import (
	"cmp"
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
// Only a control plane is chosen: an issuer can admit and revoke any member, and control planes are trusted with the cluster
// anyway. One in another site than the founder's is preferred, and becomes a third issuer if the founder's site has two.
func secondIssuer(inv *inventory.Inventory, states []*hostState, founder *hostState) string {
	if hasGateways(inv) {
		return ""
	}
	// A mesh with another name than the cluster's was not founded by kubeinit. An issuer that this run has not inspected may
	// be the second issuer already.
	if founder.status != nil && (founder.status.Mesh.Name != inv.Cluster.Name || founder.knowsAbsentIssuer(inv, states)) {
		return ""
	}
	near, far := "", "" // the first candidates in the founder's site and in another site
	hasSecond := false
	for _, hs := range states {
		otherSite := hs.host.Site != founder.host.Site
		switch {
		case hs == founder: // not a candidate
		case hs.issuer && otherSite && hs.host.IsControlPlane():
			return ""
		case !hs.host.IsControlPlane(): // a worker that is an issuer does not replace a control plane
		case hs.issuer:
			hasSecond = true
		case otherSite:
			far = cmp.Or(far, hs.host.Name)
		default:
			near = cmp.Or(near, hs.host.Name)
		}
	}
	if hasSecond {
		return far
	}
	return cmp.Or(far, near)
}

// issuerHosts returns the members that kubeinit may make issuers.
func issuerHosts(inv *inventory.Inventory) []*inventory.Host {
	return slices.DeleteFunc(inv.Members(), func(h *inventory.Host) bool { return !h.IsControlPlane() })
}

// knowsAbsentIssuer reports whether this host's meshd knows an issuer that is in the inventory, and that this run has not inspected.
func (hs *hostState) knowsAbsentIssuer(inv *inventory.Inventory, states []*hostState) bool {
	return slices.ContainsFunc(hs.status.Self.Issuers, func(name string) bool {
		return inv.Host(name) != nil && !slices.ContainsFunc(states, func(o *hostState) bool { return o.host.Name == name })
	})
}

// hasGateways reports whether a site has gateways that kubeinit does not install.
func hasGateways(inv *inventory.Inventory) bool {
	return slices.ContainsFunc(inv.Sites, func(s inventory.Site) bool { return s.Mesh == inventory.MeshMeshd && len(s.Gateways) > 0 })
}

// IsIssuer reports whether a member is an issuer. An issuer has the file issuer.key, but that file also stays on former
// issuers after the root CA is replaced. So meshd has the last word, and the file alone decides only if meshd does not answer.
func IsIssuer(ctx context.Context, h host.Host) (bool, error) {
	if hasKey, err := fileExists(ctx, h, meshState+"/issuer.key"); err != nil || !hasKey {
		return false, err
	}
	s, err := readStatus(ctx, h)
	return err != nil || s.Self.Issuer, nil
}

// appointment is the action with which the founder makes a member an issuer. It needs no rollback, because the issuer's key
// is removed with the membership.
type appointment struct{ founder host.Host }

// appointmentTitle is the title of the step. inspectScript searches the journal for this text.
const appointmentTitle = "second issuer of the mesh"

// String is the title of the step.
func (*appointment) String() string { return appointmentTitle }

// Observe asks the member.
func (a *appointment) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	if isIssuer, err := IsIssuer(ctx, h); isIssuer || err != nil {
		return nil, err
	}
	return []phase.Change{{What: a.String(), To: h.Name() + " may admit, renew and revoke members"}}, nil
}

// Apply runs meshd issuer add on the founder. It retries for reachWait, because the founder needs a moment to reach a member
// whose meshd has just started.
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

// issuerCandidates returns the connected hosts that run meshd. Any of them may be an issuer.
// For a site with MeshNode, the inventory lists the members as the site's Gateways.
func issuerCandidates(inv *inventory.Inventory, hosts map[string]host.Host) (all []host.Host) {
	for _, s := range inv.Sites {
		for _, name := range s.Gateways {
			if h := hosts[name]; h != nil && (s.Mesh == inventory.MeshMeshd || s.Mesh == inventory.MeshNode) {
				all = append(all, h)
			}
		}
	}
	return all
}
