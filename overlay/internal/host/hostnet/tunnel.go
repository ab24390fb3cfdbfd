package hostnet

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// A host route around a tunnel needs no journal, because its protocol and its metric mark it. The metric is aroundMetric
// plus twice the 16-bit hash of the overlay interface's name, or one more.
const (
	aroundMetric = 1 << 17
	aroundMask   = aroundMetric - 1
)

func isAround(r HostRoute) bool {
	return r.Protocol == RouteProtocol && r.Metric&^aroundMask == aroundMetric
}

// PlanTunnel returns all routes through the tunnel with the interface name, and the routes that must lead around the
// tunnel: to its peer, and with t.BlockLocal to the default router. A route without an interface says that the host has
// no other route to that address.
func (f Facts) PlanTunnel(name string, t site.HostTunnel) (through []site.TunnelRoute, around []BypassRoute) {
	through = slices.Clone(t.Routes)
	for _, r := range t.Defaults {
		if r.Prefix.Addr().Is4() || f.IPv6 {
			through = append(through, r)
		}
	}
	outside := []netip.Addr{t.Remote}
	if uplink := f.routeWithout(name, Outside[0]); t.BlockLocal.IsValid() && uplink.NextHop.Is4() {
		link, _ := f.Interface(uplink.Interface)
		peerIsLocal := slices.ContainsFunc(link.Addresses, func(a Address) bool { return a.Prefix.Contains(t.Remote) })
		if !peerIsLocal {
			through = append(through, halvesOf(link.Addresses, t.BlockLocal)...)
			outside = append(outside, uplink.NextHop)
		}
	}
	for _, addr := range outside {
		if !addr.IsValid() {
			continue
		}
		r := f.routeWithout(name, addr)
		captures := func(p netip.Prefix) bool { return p.Contains(addr) && p.Bits() >= r.Prefix.Bits() }
		isCaptured := slices.ContainsFunc(through, func(t site.TunnelRoute) bool { return captures(t.Prefix) })
		for installed := range f.Routes.Covering(cidr.Host(addr)) { // the routes of an earlier session stay
			isCaptured = isCaptured || installed.Interface == name && captures(installed.Prefix)
		}
		if isCaptured {
			around = append(around, BypassRoute{To: cidr.Host(addr), Via: r.NextHop, Interface: r.Interface, Source: r.Source, MTU: r.MTU})
		}
	}
	return through, around
}

// routeWithout returns the route that the host would take to addr without a tunnel, or the zero value.
func (f Facts) routeWithout(tunnel string, addr netip.Addr) HostRoute {
	for r := range f.Routes.Covering(cidr.Host(addr)) {
		if r.Interface != tunnel && !isAround(r) {
			return r
		}
	}
	return HostRoute{}
}

// halvesOf returns a route for each half of the IPv4 subnets of some addresses. These routes win over the connected ones.
func halvesOf(addresses []Address, via netip.Addr) (routes []site.TunnelRoute) {
	for _, a := range addresses {
		subnet := a.Prefix.Masked()
		if !subnet.Addr().Is4() || subnet.IsSingleIP() {
			continue
		}
		for _, end := range []netip.Addr{subnet.Addr(), cidr.Last(subnet)} {
			routes = append(routes, site.TunnelRoute{Prefix: netip.PrefixFrom(end, subnet.Bits()+1).Masked(), Via: via})
		}
	}
	return routes
}
