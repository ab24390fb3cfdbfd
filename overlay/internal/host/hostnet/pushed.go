package hostnet

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// RTPROT_RA and RTPROT_DHCP of rtnetlink.h.
const (
	protocolRA   = 9
	protocolDHCP = 16
)

func (r HostRoute) isAutoconfigured() bool {
	return r.Protocol == protocolRA || r.Protocol == protocolDHCP
}

// isFromProvider reports whether a route comes from DHCP or a router advertisement on one of the uplinks. The operator
// has not chosen such a route: any host on the uplink's network can send it (CVE-2024-3661).
func (r HostRoute) isFromProvider(uplinks []string) bool {
	return r.isAutoconfigured() && slices.Contains(uplinks, r.Interface)
}

// IsPushed reports whether r is a pushed route: DHCP or a router advertisement has installed it on an uplink, and it is
// neither a default route nor a route to the uplink's own network. Such a route could attract traffic for the mesh.
func (f Facts) IsPushed(r HostRoute, uplinks []string) bool {
	return r.isFromProvider(uplinks) && r.Prefix.Bits() >= minSpecificBits && !f.isConnected(r)
}

// isPushed is IsPushed for the present uplinks. It checks the protocol first, because finding the uplinks takes a table search.
func (f Facts) isPushed(r HostRoute) bool {
	return r.isAutoconfigured() && f.IsPushed(r, Links(f.AllUplinks()))
}

// isConnected reports whether a route leads to the network of an address of its interface, or to a default router.
// A DHCP client may install these routes in place of the kernel.
func (f Facts) isConnected(r HostRoute) bool {
	isOnLink := !r.NextHop.IsValid()
	i, _ := f.Interface(r.Interface)
	toOwnNetwork := slices.ContainsFunc(i.Addresses, func(a Address) bool {
		if a.Prefix.IsSingleIP() { // an address from DHCPv6 has no prefix length (RFC 5942)
			return isOnLink && r.Prefix.Contains(a.Prefix.Addr())
		}
		return cidr.Covers(a.Prefix.Masked(), r.Prefix)
	})
	toRouter := slices.ContainsFunc(f.Routes.Defaults(), func(d HostRoute) bool {
		return d.Interface == r.Interface && cidr.Host(d.NextHop) == r.Prefix
	})
	return toOwnNetwork || isOnLink && toRouter
}

// Links returns the interfaces of some routes, without duplicates.
func Links(routes []HostRoute) (links []string) {
	for _, r := range routes {
		if !slices.Contains(links, r.Interface) {
			links = append(links, r.Interface)
		}
	}
	return links
}
