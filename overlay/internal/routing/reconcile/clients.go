package reconcile

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// publishClients has the record state the addresses of the OpenVPN clients that the ACL names.
func (c *Reconciler) publishClients(m *site.Model) []finding.Finding {
	named := policy.CertificatesAt(m.Self.Site.Name, c.cfg.Registry.WithLocalRules(c.cfg.Registry.Policy().Rules))
	clients := slices.DeleteFunc(slices.Clone(m.Self.Clients), func(client record.Client) bool {
		return !named[client.Name] || !cidr.CoveredBy(client.Prefix, m.Self.Granted)
	})
	c.cfg.Publisher.SetClients(clients[:min(len(clients), record.MaxClients)])
	if len(clients) <= record.MaxClients {
		return nil
	}
	return []finding.Finding{{
		Cause: fmt.Sprintf("the certificates in the ACL have %d addresses here, and other gateways apply the rules to only %d", len(clients), record.MaxClients),
		Fix:   "give a group of clients fixed addresses in one prefix, and name that prefix in the ACL",
	}}
}

// Unfiltered implements overlay.Mesh.Unfiltered. It is false before the first pass.
func (c *Reconciler) Unfiltered(a, b netip.Addr) bool {
	inside := c.inside.Load()
	return inside != nil && inside.AllowsAll(a, b) && inside.AllowsAll(b, a)
}

// withoutHostTunnels limits the built-in rules of an exit, among the rules for attached peers, to the peers that the mesh
// forwards for. The firewall of the host decides about the peers behind a host tunnel.
func withoutHostTunnels(within []policy.Rule, m *site.Model) (out []policy.Rule) {
	ofMesh, ofHost := m.AttachedSources()
	if len(ofHost) == 0 {
		return within
	}
	ofMesh = cidr.Normalize(ofMesh)
	for _, r := range within {
		if r.Text != RuleExitNetworks && r.Text != RuleExitAddress {
			out = append(out, r)
			continue
		}
		for _, source := range ofMesh {
			r.From.Prefix = source
			out = append(out, r)
		}
	}
	return out
}
