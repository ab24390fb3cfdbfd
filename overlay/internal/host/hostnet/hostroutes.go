package hostnet

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// Uplinks returns the default routes that lead to another machine, outside of the overlay. They include the parts of a
// split default route, such as 0.0.0.0/1.
func (f Facts) Uplinks() []HostRoute {
	routes := f.internetRoutes(func(r HostRoute) bool { return r.Prefix.Bits() < minSpecificBits })
	routes = append(routes, f.PolicyDefaults...)
	for _, r := range f.SourceDefaults {
		r.SourceSpecific = true
		routes = append(routes, r)
	}
	return slices.DeleteFunc(routes, func(r HostRoute) bool { return !f.LeavesHost(r) })
}

// AllUplinks returns Uplinks, and the default routes that policy routing has for only some packets.
func (f Facts) AllUplinks() []HostRoute {
	routes := f.Uplinks()
	for _, r := range f.PolicyRoutes {
		if r.Prefix.Bits() < minSpecificBits && f.LeavesHost(r) && slices.ContainsFunc(site.Internet, r.Prefix.Overlaps) {
			routes = append(routes, r)
		}
	}
	return routes
}

// SpecificRoutes returns the routes of all tables for a prefix and its parts, without default routes.
func (f Facts) SpecificRoutes(p netip.Prefix) []HostRoute {
	routes := slices.AppendSeq(slices.Concat(f.LAN, f.PolicyRoutes), f.Routes.Within(p))
	return slices.DeleteFunc(routes, func(r HostRoute) bool { return r.Prefix.Bits() < minSpecificBits || !cidr.Covers(p, r.Prefix) })
}

// SummaryRoutes returns the routes of all tables for prefixes that contain p, without default routes.
func (f Facts) SummaryRoutes(p netip.Prefix) []HostRoute {
	routes := slices.AppendSeq(slices.Concat(f.LAN, f.PolicyRoutes), f.Routes.Covering(p))
	return slices.DeleteFunc(routes, func(r HostRoute) bool { return r.Prefix.Bits() < minSpecificBits || !cidr.Covers(r.Prefix, p) })
}

// Networks returns the subnets of the host and the destinations of its routes, without the overlay, default routes and
// their halves.
func (f Facts) Networks() (all []netip.Prefix) {
	for r := range flatten(f.Routes.trie().All()) {
		if r.Prefix.Bits() > 1 && !f.isOverlay(r.Interface) { // neither a /0 nor a /1
			all = append(all, r.Prefix)
		}
	}
	for _, a := range f.usable() {
		all = append(all, a.Prefix.Masked())
	}
	return all
}

// LeavesHost reports whether a route leads to another machine, outside of the overlay.
func (f Facts) LeavesHost(r HostRoute) bool {
	i, ok := f.Interface(r.Interface)
	return ok && !i.Loopback && !i.Ours
}

// PublicRoutes returns the routes to particular networks of the internet, without connected subnets. Of a route on an
// uplink, it returns only the parts in Unencrypted, because a provider could lead any traffic past an exit.
func (f Facts) PublicRoutes() (public []HostRoute) {
	uplinks := Links(f.Uplinks())
	// Skip default routes, connected subnets, and the routes of other gateways on this host.
	isParticular := func(r HostRoute) bool {
		return r.Prefix.Bits() >= minSpecificBits && r.Protocol != ProtocolKernel && r.Protocol != RouteProtocol
	}
	for _, r := range f.internetRoutes(isParticular) {
		parts := []netip.Prefix{r.Prefix}
		if slices.Contains(uplinks, r.Interface) {
			parts = cidr.Intersect(parts, f.Unencrypted)
		}
		for _, r.Prefix = range parts {
			public = append(public, r)
		}
	}
	return public
}

// internetRoutes returns the routes outside of the overlay that overlap the internet, and for which selects is true.
func (f Facts) internetRoutes(selects func(HostRoute) bool) (found []HostRoute) {
	for _, unspecified := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		for r := range f.Routes.Within(netip.PrefixFrom(unspecified, 0)) {
			if selects(r) && slices.ContainsFunc(site.Internet, r.Prefix.Overlaps) && !f.isOverlay(r.Interface) {
				found = append(found, r)
			}
		}
	}
	return found
}
