package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// kubeinit does not configure OpenVPN routers. For a site behind such a router, the administrator has to set up the routing
// of the site's pods by hand. mesh.ReadManualSteps returns the instructions for each site, and lists what is still missing.

// beforeRun and afterRun are the values of the parameter after of showManualSteps.
const (
	beforeRun = false
	afterRun  = true
)

// showManualSteps shows the manual steps for sites behind OpenVPN routers. After a run, it shows only the sites
// whose configuration is known to be incomplete.
func (b *build) showManualSteps(ctx context.Context, after bool) error {
	all, err := mesh.ReadManualSteps(ctx, b.inv, b.decisions, b.hosts)
	for _, h := range all {
		if after && len(h.Missing) == 0 {
			continue
		}
		if after {
			b.warn(h.Finding())
		}
		b.view.Tell(ManualStepsTitle(h), h.Text)
	}
	return err
}

// ManualStepsTitle returns the heading of the manual steps for a site.
func ManualStepsTitle(h mesh.ManualSteps) string {
	return "Manual steps for the pods of site " + h.Site + " behind its OpenVPN router:"
}

// manualStepFindings returns the findings for sites behind OpenVPN routers. hosts has only the reachable hosts.
// Decisions that the cluster has not stored are computed as for a plan.
func manualStepFindings(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, r *preflight.Report) ([]preflight.Finding, error) {
	if !slices.ContainsFunc(inv.Sites, func(s inventory.Site) bool { return s.Mesh == inventory.MeshOpenVPN }) {
		return nil, nil
	}
	var earlier *plan.Decisions
	for _, h := range controlPlanes(inv, hosts) {
		text, err := h.ReadFile(ctx, kube.DecisionsFile)
		if err != nil {
			continue // the cluster has no decisions yet, or another control plane has them
		}
		if earlier, err = plan.DecodeDecisions(text); err != nil {
			return nil, fmt.Errorf("%s: %s: %w", h.Name(), kube.DecisionsFile, err)
		}
		break
	}
	d, _ := plan.Decide(inv, observed(r), earlier, plan.Options{}) // the manual steps depend only on the decisions
	all, err := mesh.ReadManualSteps(ctx, inv, d, hosts)
	if err != nil {
		return nil, nil // an incomplete report has findings of its own
	}
	var findings []preflight.Finding
	for _, h := range all {
		if len(h.Missing) == 0 {
			continue
		}
		f := preflight.Finding{ID: check.PodsByHand, Severity: preflight.SeverityError, Text: h.Finding(), Fix: strings.TrimSpace(h.Text)}
		for _, n := range inv.Nodes() {
			if n.Site == h.Site {
				f.Hosts = append(f.Hosts, n.Name)
			}
		}
		findings = append(findings, f)
	}
	return findings, nil
}
