package reconcile

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// hostTunnelsOf returns what the ACL needs to know of this gateway's host tunnels.
//
// A host tunnel may lead to a site for which the mesh has no route, because the site's gateway is down or the tunnel's own
// route is in the way. So the addresses of the other sites come from their grants, and not from the routes.
func (c *Reconciler) hostTunnelsOf(in engine.Inputs, m *site.Model) policy.HostTunnels {
	if _, behind := m.AttachedSources(); len(behind) == 0 {
		return policy.HostTunnels{}
	}
	own := c.cfg.Policies.PolicyMember(m.Self).Organisation
	var others []policy.Member
	for _, a := range in.Announcements {
		// A standalone member has no network, so only the overlay leads there.
		if a.ID == m.Self.ID || a.Standalone || m.Self.SharesLAN(a.Placement()) {
			continue
		}
		other := c.policyMemberOf(a)
		other.Prefixes = nil
		for _, g := range a.Grants {
			other.Prefixes = in.Imports.AppendAccepted(other.Prefixes, a.Org, g.Prefix)
		}
		isForeign := other.Organisation != own
		for _, tunnel := range m.Attachments {
			if far := tunnel.FarEnd(); isForeign && len(far) > 0 && c.mayLeadTo(tunnel, a, other.Prefixes) {
				other.FarEnds = append(other.FarEnds, far...)
			}
		}
		others = append(others, other)
	}
	var connected []netip.Prefix
	for _, i := range c.cfg.Host.Facts().Interfaces {
		for _, a := range i.Addresses {
			if !i.Ours {
				connected = append(connected, a.Prefix)
			}
		}
	}
	return policy.HostTunnelsOf(m, others, connected).WithRoutes(routedToFarEnds(m, c.cfg.Host.Facts()))
}

// routedToFarEnds returns the prefixes that the host routes through point-to-point tunnels, such as those that OSPF has learnt.
func routedToFarEnds(m *site.Model, facts hostnet.Facts) (routed []netip.Prefix) {
	for _, a := range m.Attachments {
		if a.HostTunnel != nil && a.HostTunnel.PointToPoint {
			routed = slices.AppendSeq(routed, facts.Routes.Through(a.Interface))
		}
	}
	return routed
}

// mayLeadTo reports whether the router at the far end of a point-to-point tunnel may be at the site of a gateway with
// the given prefixes. Until that router's outer address is known, it may be at any site. A gateway can claim any endpoint,
// so the answer serves only to withhold the allow rules for this organisation.
//
// The routes through the tunnel may be in transit, so they decide only for a gateway that publishes no endpoint.
func (c *Reconciler) mayLeadTo(tunnel site.Attachment, a engine.Announcement, prefixes []netip.Prefix) bool {
	outer := tunnel.HostTunnel.Outer
	if !outer.IsValid() {
		return true
	}
	if r, ok := c.cfg.Registry.Get(a.ID); ok && len(r.Endpoints) > 0 {
		return slices.ContainsFunc(r.Endpoints, func(e netip.AddrPort) bool { return e.Addr().Unmap() == outer })
	}
	facts, configured := c.cfg.Host.Facts(), tunnel.Sources()
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool {
		route, _ := facts.Overrides(p.Addr(), netip.Prefix{}) // without a route, the interface is ""
		return route.Interface == tunnel.Interface || slices.ContainsFunc(configured, p.Overlaps)
	})
}

// BehindHostTunnel reports whether an address belongs to a host tunnel, or the best of the host's own routes leads it there.
func (c *Reconciler) BehindHostTunnel(addr netip.Addr) bool {
	m := c.Site()
	route, _ := c.cfg.Host.Facts().Overrides(addr, netip.Prefix{}) // without a route, the interface is ""
	return m.IsHostTunnel(m.Locate(addr).Interface) || m.IsHostTunnel(route.Interface)
}
