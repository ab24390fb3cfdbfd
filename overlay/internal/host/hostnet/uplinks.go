package hostnet

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Any host on the network of an uplink can send a route by DHCP or a router advertisement (CVE-2024-3661), and the kernel
// does not show reliably who has installed a route. So no route on an uplink counts as the choice of the operator, unless
// Facts.Unencrypted lists its destination.

// isUnchosen reports whether r is a route on an uplink for a particular network other than the uplink's own network.
func (f Facts) isUnchosen(r HostRoute) bool {
	return r.Prefix.Bits() >= minSpecificBits && slices.Contains(Links(f.AllUplinks()), r.Interface) && !f.IsConnected(r)
}

// IsConnected reports whether a route leads to the network of an address of its interface, or to a default router.
// A DHCP client may install these routes in place of the kernel.
func (f Facts) IsConnected(r HostRoute) bool {
	isOnLink := !r.NextHop.IsValid()
	i, _ := f.Interface(r.Interface)
	toOwnNetwork := slices.ContainsFunc(i.Addresses, func(a Address) bool {
		if a.Prefix.Bits() == 128 { // an address from DHCPv6 has no prefix length (RFC 5942)
			return isOnLink && r.Prefix.Bits() >= 64 && r.Prefix.Contains(a.Prefix.Addr())
		}
		return cidr.Covers(a.Prefix.Masked(), r.Prefix)
	})
	toRouter := slices.ContainsFunc(f.Routes.Defaults(), func(d HostRoute) bool {
		return d.Interface == r.Interface && cidr.Host(d.NextHop) == r.Prefix
	})
	return toOwnNetwork || isOnLink && (toRouter || r.Protocol == ProtocolKernel)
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
