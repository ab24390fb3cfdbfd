package hostnet

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Collision returns the network or route of this host that a route for p through the overlay would collide with.
// Such a route must not be installed: it would cut the host off from a network or a router, or it would have no effect.
// There are three kinds of collisions:
//   - a connected network that equals or contains p,
//   - a route whose next hop is inside p, unless a longer route leads to that next hop,
//   - a route for exactly p whose metric is not above ours.
//
// Networks and routes inside p do not collide: the longest prefix wins, so they stay in use. Default routes, shorter
// routes and backup routes do not collide either, nor do the overlay's own addresses, nor the routes of routing
// daemons (see Preferred).
func (f Facts) Collision(p netip.Prefix) (HostRoute, bool) {
	ignoreNone := func(HostRoute) bool { return false }
	if r, ok := f.occupied(p, ignoreNone); ok {
		return r, true
	}
	return f.winningRoute(p, func(r HostRoute) bool { return !isDynamic(r.Protocol) })
}

// Preferred returns the route of a routing daemon for exactly p that the kernel prefers to one through the overlay.
func (f Facts) Preferred(p netip.Prefix) (HostRoute, bool) {
	return f.winningRoute(p, func(r HostRoute) bool { return isDynamic(r.Protocol) })
}

// Learned returns up to limit prefixes within p for which a routing daemon has a route outside of the overlay.
// It leaves out a prefix that lies within another result. Blackhole and unreachable routes do not count.
func (f Facts) Learned(p netip.Prefix, limit int) (found []netip.Prefix) {
	for r := range f.Routes.Within(p) {
		coveredByLast := len(found) > 0 && cidr.Covers(found[len(found)-1], r.Prefix) // Within yields a prefix before its parts
		if !isDynamic(r.Protocol) || coveredByLast {
			continue
		}
		if f.LeavesHost(r) {
			found = append(found, r.Prefix)
			if len(found) == limit {
				break
			}
		}
	}
	return found
}

// winningRoute returns the best route for exactly p that selects accepts and that wins over a route through the overlay.
func (f Facts) winningRoute(p netip.Prefix, selects func(HostRoute) bool) (HostRoute, bool) {
	for _, r := range f.Routes.exact(p.Masked()) {
		winsByMetric := r.Metric <= overlayMetric(f.Distance)
		if winsByMetric && r.Protocol != ProtocolKernel && isSpecific(r) && selects(r) {
			return r, true
		}
	}
	return HostRoute{}, false
}

// NeedsGuard reports whether the packets for p, a prefix of another site, must be kept off the uplinks.
// Within the subnet of an uplink only the firewall can do that, because the host itself needs its route there.
func (f Facts) NeedsGuard(p netip.Prefix) bool {
	return f.NeedsGuardRoute(p) || f.InUplinkSubnet(p) && !cidr.CoveredBy(p, f.Unencrypted)
}

// InUplinkSubnet reports whether p equals or lies within a connected network of an uplink that is no VPN.
func (f Facts) InUplinkSubnet(p netip.Prefix) bool {
	for r := range f.Routes.Covering(p) {
		i, _ := f.Interface(r.Interface)
		if f.IsSubnet(r) && (i.WasUplink || slices.Contains(Links(f.AllUplinks()), r.Interface)) {
			return true
		}
	}
	return false
}

// IsSubnet is IsConnected without the networks of a VPN and of the overlay, whose packets are encrypted.
func (f Facts) IsSubnet(r HostRoute) bool {
	i, _ := f.Interface(r.Interface)
	return r.Prefix.Bits() > 0 && !i.VPN && !i.Ours && f.IsConnected(r)
}

// NeedsGuardRoute reports whether p should get the unreachable route of a Guard. That is so if two conditions hold:
//   - Without a route of its own, p would follow a default route, and not a summary route of the host.
//   - The guard route would cut this host off from neither a connected network nor a router.
//
// A route on an uplink counts as a default route here, unless Unencrypted covers p.
func (f Facts) NeedsGuardRoute(p netip.Prefix) bool {
	isListed := cidr.CoveredBy(p, f.Unencrypted)
	for r := range f.Routes.Covering(p) {
		isSummary := r.Prefix.Bits() < p.Bits() && r.Prefix.Bits() >= minSpecificBits
		if isSummary && !f.isOverlay(r.Interface) && (isListed || !f.isUnchosen(r)) {
			return false
		}
	}
	_, occupied := f.occupied(p, f.isUnchosen)
	return !occupied
}

// occupied returns a connected network that equals or contains p, or else a route whose next hop a route for p would
// capture. These are the first two kinds of Collision. The next hops of the routes for which ignored is true do not count.
func (f Facts) occupied(p netip.Prefix, ignored func(HostRoute) bool) (HostRoute, bool) {
	if !p.IsValid() {
		return HostRoute{}, false
	}
	p = p.Masked()
	for _, i := range f.Interfaces {
		if i.Ours {
			continue
		}
		for _, a := range i.Addresses {
			if a.collides(p, i.Up) {
				return HostRoute{Prefix: a.Prefix.Masked(), Interface: i.Name, Protocol: ProtocolKernel, Scope: ScopeLink}, true
			}
		}
	}
	// A route that the kernel has made also stands for a connected network.
	for r := range f.Routes.Covering(p) {
		if r.Protocol == ProtocolKernel && isSpecific(r) && !f.isOverlay(r.Interface) {
			return r, true
		}
	}
	for r := range f.Routes.hops() {
		if !p.Contains(r.NextHop) || isDynamic(r.Protocol) || f.isOverlay(r.Interface) {
			continue
		}
		if !f.HasLongerRoute(r.NextHop, p) && !ignored(r) { // a route for p would capture the next hop
			return r, true
		}
	}
	return HostRoute{}, false
}

// collides is Collision for a Route, with an exception for Route.Guest. A guest is a remote host with an address from a
// LAN, so its route may lie within a connected network. A guest collides only if its address is that of this host or of
// a next hop, or if the host has a route for exactly that address that wins over ours.
func (f Facts) collides(r Route) (HostRoute, bool) {
	with, ok := f.Collision(r.Prefix)
	if !ok || !r.Guest {
		return with, ok
	}
	guest := r.Prefix.Addr()
	for _, i := range f.Interfaces {
		if slices.ContainsFunc(i.Addresses, func(a Address) bool { return !i.Ours && a.Prefix.Addr() == guest }) {
			return with, true
		}
	}
	for h := range f.Routes.hops() {
		if h.NextHop == guest && !f.isOverlay(h.Interface) {
			return h, true
		}
	}
	for _, h := range f.Routes.exact(r.Prefix) {
		if h.Metric <= overlayMetric(f.Distance) && !isDynamic(h.Protocol) && !f.isOverlay(h.Interface) {
			return h, true
		}
	}
	return HostRoute{}, false
}

// collides reports whether the subnet of this address equals or contains p. If the interface is not up, the kernel has
// no route to the subnet, so p collides only if it contains the address itself. Link-local addresses never collide.
func (a Address) collides(p netip.Prefix, up bool) bool {
	if a.Prefix.Addr().IsLinkLocalUnicast() || a.Prefix.Bits() > p.Bits() {
		return false
	}
	return p.Contains(a.Prefix.Addr()) || (up && p.Overlaps(a.Prefix))
}

// isSpecific is false for default, link-local and multicast routes.
func isSpecific(r HostRoute) bool {
	return r.Prefix.Bits() > 0 && !r.Prefix.Addr().IsLinkLocalUnicast() && !r.Prefix.Addr().IsMulticast()
}

// BypassesOverlay reports whether packets for addr bypass the overlay even if all of p is routed into it: a
// longer route of this host, or a bypass route for the mesh's own packets, leads to addr.
func (f Facts) BypassesOverlay(addr netip.Addr, p netip.Prefix) bool {
	return f.HasBypass(addr) || f.HasLongerRoute(addr, p)
}

// HasLongerRoute reports whether a route of this host that is longer than p leads to addr.
func (f Facts) HasLongerRoute(addr netip.Addr, p netip.Prefix) bool {
	longer := func(q netip.Prefix) bool { return q.Bits() > p.Bits() && q.Masked().Contains(addr) }
	for r := range f.Routes.Covering(cidr.Host(addr)) {
		if longer(r.Prefix) && !f.isOverlay(r.Interface) {
			return true
		}
	}
	hasLongerSubnet := func(a Address) bool { return longer(a.Prefix) }
	return slices.ContainsFunc(f.Interfaces, func(i Interface) bool {
		return i.Up && !i.Ours && slices.ContainsFunc(i.Addresses, hasLongerSubnet)
	})
}

// Overrides returns the longest route of this host to addr that wins over a route for p through the overlay.
func (f Facts) Overrides(addr netip.Addr, p netip.Prefix) (HostRoute, bool) {
	for r := range f.Routes.Covering(cidr.Host(addr)) {
		isLonger := r.Prefix.Bits() > p.Bits()
		winsByMetric := r.Prefix.Bits() == p.Bits() && r.Metric <= overlayMetric(f.Distance)
		if (isLonger || winsByMetric) && !f.isOverlay(r.Interface) {
			return r, true
		}
	}
	return HostRoute{}, false
}
