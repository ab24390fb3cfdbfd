package reconcile

import (
	"net/netip"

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
		others = append(others, other)
	}
	var connected []netip.Prefix
	for _, i := range c.cfg.Host.Facts().Interfaces {
		for _, a := range i.Addresses {
			if !i.Ours {
				connected = append(connected, a.Prefix.Masked())
			}
		}
	}
	return policy.HostTunnelsOf(m, others, connected)
}

// BehindHostTunnel reports whether an address belongs to a host tunnel, or the best of the host's own routes leads it there.
func (c *Reconciler) BehindHostTunnel(addr netip.Addr) bool {
	m := c.Site()
	route, _ := c.cfg.Host.Facts().Overrides(addr, netip.Prefix{}) // without a route, the interface is ""
	return m.IsHostTunnel(m.Locate(addr).Interface) || m.IsHostTunnel(route.Interface)
}
