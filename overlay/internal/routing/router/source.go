package router

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/support/netmap"
)

// ownAddress returns this host's source address within a prefix, or the zero value. A /32 or /128 comes last,
// because it may be a virtual address that moves between the gateways of the site.
func ownAddress(facts hostnet.Facts, p netip.Prefix) netip.Addr {
	var found []hostnet.Address
	for _, i := range facts.Interfaces {
		for _, a := range i.Addresses {
			ip := a.Prefix.Addr()
			if i.Up && !i.Ours && p.Contains(ip) && ip.IsGlobalUnicast() && !a.Tentative && !a.Deprecated {
				found = append(found, a)
			}
		}
	}
	if len(found) == 0 {
		return netip.Addr{}
	}
	rank := func(a hostnet.Address) int {
		switch {
		case a.Prefix.IsSingleIP():
			return 2
		case a.Temporary:
			return 1
		}
		return 0
	}
	return slices.MinFunc(found, func(a, b hostnet.Address) int { return cmp.Compare(rank(a), rank(b)) }).Prefix.Addr()
}

// ownSources returns the source addresses for this host's packets into the overlay. An announced host route wins,
// because it identifies this host, like a node's address beside its pod prefix. Otherwise the first prefix wins.
func ownSources(facts hostnet.Facts, announced []netip.Prefix) (v4, v6 netip.Addr) {
	for _, single := range []bool{true, false} {
		for _, p := range announced {
			switch a := ownAddress(facts, p); {
			case p.IsSingleIP() != single:
			case a.Is4() && !v4.IsValid():
				v4 = a
			case a.Is6() && !v6.IsValid():
				v6 = a
			}
		}
	}
	return v4, v6
}

// overlaySource returns the IPv4 address of the overlay interface. The kernel uses it to masquerade containers into
// the overlay, and as this host's source if it has no address in an announced prefix (inet_select_addr in
// net/ipv4/devinet.c). Other sites accept only announced sources, so it must lie in an announced prefix.
//
// The first address of an announced prefix may belong to a host, because the prefix may be a part of a subnet. The
// choices are, in this order:
//
//  1. The network address of a directly connected subnet, which no host has (RFC 1122, section 3.2.1.3).
//  2. None, if this host has an address in an announced part of a subnet; fw.Desired.Source then serves containers. A
//     copy of that address would take the LAN's multicast groups: programs name an interface by its address, and the
//     kernel picks the newest (__ip_dev_find).
//  3. The network address of a prefix in which this host has no address.
//  4. A copy of this host's address, as with a /31 (RFC 3021) or /32.
func overlaySource(facts hostnet.Facts, mapped netmap.Table, announced []netip.Prefix) netip.Addr {
	networks, subnets := slices.DeleteFunc(slices.Clone(announced), func(p netip.Prefix) bool { return !isIPv4Network(p) }), connectedIPv4(facts)
	for _, p := range networks {
		for _, s := range subnets {
			if a := s.Masked().Addr(); p.Contains(mapped.ToMesh(a)) && isNetworkAddress(facts, a) {
				return mapped.ToMesh(a)
			}
		}
	}
	inMesh := withMapped(facts, mapped)
	if own, _ := ownSources(inMesh, networks); own.IsValid() {
		if slices.Contains(subnets, cidr.Host(own)) { // not the address of a LAN
			return own
		}
		return netip.Addr{}
	}
	for _, p := range networks {
		if isNetworkAddress(facts, mapped.ToLAN(p.Addr())) {
			return p.Addr()
		}
	}
	own, _ := ownSources(inMesh, announced)
	return own
}

// isIPv4Network reports whether a prefix is large enough to have a network address, and is not a default route.
func isIPv4Network(p netip.Prefix) bool {
	return p.Addr().Is4() && p.Bits() < 31 && !p.Masked().Addr().IsUnspecified()
}

// largestSubnet is the length of the shortest route that may describe one subnet. Shorter routes are summaries.
const largestSubnet = 16

// isNetworkAddress reports whether an IPv4 address is the network address of its subnet. The netmask of a subnet behind
// a router is not known here, so such an address must also end in .0.
func isNetworkAddress(facts hostnet.Facts, a netip.Addr) bool {
	hasAsHost := func(p netip.Prefix) bool { return p.Contains(a) && (!isIPv4Network(p) || p.Masked().Addr() != a) }
	subnets := connectedIPv4(facts)
	if slices.ContainsFunc(subnets, hasAsHost) || slices.ContainsFunc(facts.LAN, func(r hostnet.HostRoute) bool { return hasAsHost(r.Prefix) }) {
		return false
	}
	if routes := slices.Collect(facts.Routes.Covering(cidr.Host(a))); len(routes) > 0 && routes[0].Prefix.Bits() >= largestSubnet && hasAsHost(routes[0].Prefix) {
		return false
	}
	return a.As4()[3] == 0 || slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(a) })
}

// connectedIPv4 returns this host's IPv4 addresses outside of the overlay, ascending, with their prefix lengths.
func connectedIPv4(facts hostnet.Facts) (found []netip.Prefix) {
	for _, i := range facts.Interfaces {
		for _, a := range i.Addresses {
			if !i.Ours && a.Prefix.Addr().Is4() {
				found = append(found, a.Prefix)
			}
		}
	}
	slices.SortFunc(found, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
	return found
}

// missingSource notes that this host forwards for an IPv4 network, but has no source address that other sites accept.
func missingSource(source netip.Addr, announced []netip.Prefix) []finding.Finding {
	at := slices.IndexFunc(announced, isIPv4Network)
	if source.IsValid() || at < 0 {
		return nil
	}
	return []finding.Finding{{
		Note:  true,
		Cause: fmt.Sprintf("this host has no address in %v, so its own programs and containers cannot reach other sites over IPv4", announced[at]),
		Fix:   "if they need to, give this host an unused address of that prefix, or announce one of its addresses as a /32",
	}}
}
