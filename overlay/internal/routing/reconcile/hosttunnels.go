package reconcile

import (
	"iter"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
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
	routes := c.cfg.Host.Facts().Routes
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
		if other.Organisation != own {
			other.FarEnds = c.farEndsAt(m, routes, a, other)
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
	routers := routersOf(m, routes, others)
	return policy.HostTunnelsOf(m, others, connected, routers...).WithRoutes(networksOf(routers))
}

// routersOf returns the routers behind the host tunnels, with the networks that the host routes to them, such as those that
// OSPF has learnt. others are the gateways of other sites.
func routersOf(m *site.Model, routes hostnet.RouteTable, others []policy.Member) (routers []site.TunnelRouter) {
	for _, a := range m.Attachments {
		switch t := a.HostTunnel; {
		case t == nil:
		case t.PointToPoint:
			far := site.TunnelRouter{Addresses: a.FarEnd()}
			for p := range routes.Through(a.Interface) {
				far.Networks = append(far.Networks, p)
			}
			routers = append(routers, far)
		default:
			routers = slices.Concat(routers, t.Routers, nextHopsToSites(m, a, routes, others))
		}
	}
	return routers
}

// nextHopsToSites returns the clients of a server that the host has as the next hop to another site. A next hop says nothing
// if an iroute chooses the client, or in a route of the server's file, which always has the second address of the pool.
func nextHopsToSites(m *site.Model, server site.Attachment, routes hostnet.RouteTable, others []policy.Member) (hops []site.TunnelRouter) {
	iroutes := networksOf(server.HostTunnel.Routers)
	for p, via := range routes.Through(server.Interface) {
		isClient := via.IsValid() && !slices.Contains(server.Local, via)
		if !isClient || m.IsTunnelRoute(server.Interface, p) || slices.ContainsFunc(iroutes, p.Overlaps) {
			continue
		}
		if slices.ContainsFunc(others, func(o policy.Member) bool { return slices.ContainsFunc(o.Prefixes, p.Overlaps) }) {
			hops = append(hops, site.TunnelRouter{Addresses: []netip.Prefix{cidr.Host(via)}, Networks: []netip.Prefix{p}})
		}
	}
	return hops
}

func networksOf(routers []site.TunnelRouter) (networks []netip.Prefix) {
	for _, r := range routers {
		networks = append(networks, r.Networks...)
	}
	return networks
}

// farEndsAt returns policy.Member.FarEnds of the gateway other, whose announcement is a.
func (c *Reconciler) farEndsAt(m *site.Model, routes hostnet.RouteTable, a engine.Announcement, other policy.Member) (far []netip.Prefix) {
	for _, tunnel := range m.Attachments {
		switch t := tunnel.HostTunnel; {
		case t == nil:
		case t.PointToPoint:
			if c.mayLeadTo(tunnel, a, other.Prefixes) {
				far = append(far, tunnel.FarEnd()...)
			}
		default:
			for _, client := range slices.Concat(t.Routers, nextHopsToSites(m, tunnel, routes, []policy.Member{other})) {
				if c.mayBeAt(client, a, other.Prefixes) {
					far = append(far, client.Addresses...)
				}
			}
		}
	}
	return far
}

// mayBeAt reports whether a router may be at the site of a gateway with the given prefixes. It is mayLeadTo for the client of
// a server, whose networks are configured and not in transit.
func (c *Reconciler) mayBeAt(client site.TunnelRouter, a engine.Announcement, prefixes []netip.Prefix) bool {
	r, known := c.cfg.Registry.Get(a.ID)
	atEndpoint := known && slices.ContainsFunc(r.Endpoints, func(e netip.AddrPort) bool { return e.Addr().Unmap() == client.Outer })
	return atEndpoint || len(cidr.Intersect(cidr.Normalize(client.Networks), cidr.Normalize(prefixes))) > 0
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

// HostRouted yields the prefixes of other sites that have a route of the host and none of the mesh, each with its site, and
// some more than once. Either the host's route is in the way, or a host tunnel leads to a site that announces nothing now.
func (c *Reconciler) HostRouted() iter.Seq2[string, netip.Prefix] {
	return func(yield func(string, netip.Prefix) bool) {
		desired := c.Desired()
		for _, r := range desired.Refused {
			if r.Collides && !yield(r.Site, r.Prefix) {
				return
			}
		}
		tunnels := c.hostTunnels.Load()
		if tunnels == nil {
			return
		}
		for name, p := range tunnels.SitesBehind() {
			_, routed := c.Owner(p.Addr())
			if !routed && c.BehindHostTunnel(p.Addr()) && !yield(name, p) {
				return
			}
		}
	}
}
