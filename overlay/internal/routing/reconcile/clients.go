package reconcile

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// An ACL rule can name an OpenVPN client by its certificate, but a packet shows only an address. Only the gateway to which
// the client connects knows which address belongs to the certificate. That gateway therefore publishes the address, and
// filters the connections of its clients itself, because other gateways learn the address late.

// publishClients puts the addresses of the OpenVPN clients that the ACL names into this gateway's record.
// It returns a finding if the record cannot hold all of these addresses.
func (c *Reconciler) publishClients(m *site.Model) []finding.Finding {
	if len(m.Self.Clients) == 0 {
		c.cfg.Publisher.SetClients(nil)
		return nil
	}
	named := policy.CertificatesAt(m.Self.Site.Name, c.cfg.Policies.WithLocalRules(c.cfg.Policies.Current().Rules))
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

// Unfiltered implements core.Mesh.Unfiltered: it reports whether the ACL allows all traffic between two addresses of
// this site, in both directions. The result is false before the first pass.
func (c *Reconciler) Unfiltered(a, b netip.Addr) bool {
	filter := c.inside.Load()
	return filter != nil && filter.AllowsAllWithin(a, b)
}

// clientFilter returns policy.Filter.FromClients, the filter for the connections from this gateway's OpenVPN clients to
// other sites. The result is nil if no such filter is needed.
func (c *Reconciler) clientFilter(peers []policy.Member) *policy.Filter {
	m := c.Site()
	var sources []netip.Prefix
	for _, a := range m.Attachments {
		if a.Certificates != nil && len(a.Prefixes) > 0 {
			sources = append(sources, a.Sources()...)
		}
	}
	if len(sources) == 0 {
		return nil
	}
	filter := policy.ClientsAt(c.cfg.Policies.PolicyMember(m.Self), cidr.Normalize(sources), c.cfg.Policies.Current().Rules, peers)
	if filter != nil {
		filter.Observer = c.cfg.Observer
	}
	return filter
}

// AwaitCertificates implements core.Mesh.AwaitCertificates. It reports whether the ACL names a client certificate of
// this site, or may deny a client that is a router. If so, it first waits until a pass has applied the attachments of the last
// SetAttachments. The rules then match the address that the client has just received.
//
// Otherwise no wait is needed. Later rules may name a certificate, but the pass that installs them
// reads the attachments after it has read those rules.
func (c *Reconciler) AwaitCertificates(ctx context.Context) (named bool, _ error) {
	wanted := c.attachmentsSet.Load()
	ownSite := c.cfg.Self.Certificate().Site
	if !policy.NamesCertificateAt(ownSite, c.cfg.Policies.Rules()) && !c.namesCertificates.Load() && !c.mayDenyRouterClient() {
		return false, nil
	}
	for c.attachmentsApplied.Load() < wanted {
		select {
		case <-c.NextPass():
		case <-ctx.Done():
			return true, ctx.Err()
		}
	}
	return true, nil
}

// mayDenyRouterClient reports whether a server has a client that is a router, and a signed or local rule denies.
func (c *Reconciler) mayDenyRouterClient() bool {
	c.mu.Lock()
	hasRouter := slices.ContainsFunc(c.attachments, func(a site.Attachment) bool {
		return a.HostTunnel != nil && len(a.HostTunnel.Routers) > 0
	})
	c.mu.Unlock()
	return hasRouter && policy.Filter{Rules: c.cfg.Policies.WithLocalRules(c.cfg.Policies.Current().Rules)}.Denies()
}
