package router

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Other sites accept only source addresses that this gateway announces. So the packets of the host's own programs and
// containers need a source inside an announced prefix, and no host of the LAN may have that address.
// The best source is an address that the host has there. The network or broadcast address of a subnet works too.

// ownAddress returns this host's source address within a prefix, or the zero value. A /32 or /128 comes last,
// because it may be a virtual address that moves between the gateways of the site.
func ownAddress(facts hostnet.Facts, p netip.Prefix) netip.Addr {
	var found []hostnet.Address
	for _, i := range facts.Interfaces {
		for _, a := range i.Addresses {
			ip := a.Prefix.Addr()
			onHostLink := i.Up && !i.Ours
			usable := ip.IsGlobalUnicast() && !a.Tentative && !a.Deprecated
			if onHostLink && p.Contains(ip) && usable {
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
	for _, hostRoutes := range []bool{true, false} { // first the host routes, and then the networks
		for _, p := range announced {
			switch a := ownAddress(facts, p); {
			case p.IsSingleIP() != hostRoutes: // the other round looks at this prefix
			case a.Is4() && !v4.IsValid():
				v4 = a
			case a.Is6() && !v6.IsValid():
				v6 = a
			}
		}
	}
	return v4, v6
}

// overlaySource returns the IPv4 address of the overlay interface. Containers are translated to it, and the kernel
// uses it as this host's source if the host has no address in an announced prefix (inet_select_addr in
// net/ipv4/devinet.c). Other sites accept only announced sources, so it must lie in an announced prefix.
//
// The first address of an announced prefix may belong to a host, because the prefix may be a part of a subnet. The
// choices are, in this order:
//
//  1. The network address of a directly connected subnet, which no host has (RFC 1122, section 3.2.1.3).
//  2. None, if this host has an address in an announced part of a subnet; containers then use that address. A
//     copy of that address would take the LAN's multicast groups: programs name an interface by its address, and the
//     kernel picks the newest (__ip_dev_find).
//  3. The network address of a prefix in which this host has no address.
//  4. A copy of this host's address, as with a /31 (RFC 3021) or /32.
func overlaySource(facts hostnet.Facts, mapped meshtypes.PrefixMap, announced []netip.Prefix) netip.Addr {
	networks := slices.DeleteFunc(slices.Clone(announced), func(p netip.Prefix) bool { return !isIPv4Network(p) })
	subnets := connectedIPv4(facts)
	// Choice 1.
	for _, p := range networks {
		for _, s := range subnets {
			if a := s.Masked().Addr(); p.Contains(mapped.ToMesh(a)) && isNetworkAddress(facts, a) {
				return mapped.ToMesh(a)
			}
		}
	}
	inMesh := withMapped(facts, mapped)
	if own, _ := ownSources(inMesh, networks); own.IsValid() {
		if slices.Contains(subnets, cidr.Host(own)) { // choice 4: the address is a /32, and so not the address of a LAN
			return own
		}
		return netip.Addr{} // choice 2
	}
	// Choice 3.
	for _, p := range networks {
		if isNetworkAddress(facts, mapped.ToLAN(p.Addr())) {
			return p.Addr()
		}
	}
	own, _ := ownSources(inMesh, announced) // choice 4
	return own
}

// isIPv4Network reports whether a prefix is large enough to have a network address, and is not a default route.
func isIPv4Network(p netip.Prefix) bool {
	return p.Addr().Is4() && p.Bits() < 31 && !p.Masked().Addr().IsUnspecified()
}

// largestSubnet is the length of the shortest route that may describe one subnet. Shorter routes are summaries.
const largestSubnet = 16

// subnetsOf returns what this host knows about the subnet of an IPv4 address: the directly connected subnets and the
// specific routes that contain the address. A summary or default route says nothing about subnets.
// connected reports whether the address is in a directly connected subnet.
func subnetsOf(facts hostnet.Facts, a netip.Addr) (found []netip.Prefix, connected bool) {
	found = slices.DeleteFunc(connectedIPv4(facts), func(p netip.Prefix) bool { return !p.Contains(a) })
	connected = len(found) > 0
	covering := slices.Collect(facts.Routes.Covering(cidr.Host(a)))
	longest := covering[:min(1, len(covering))] // only the longest of the host's routes counts
	for _, r := range slices.Concat(facts.LAN, longest) {
		if r.Prefix.Contains(a) && r.Prefix.Bits() >= largestSubnet {
			found = append(found, r.Prefix)
		}
	}
	return found, connected
}

// isNetworkAddress reports whether an IPv4 address is the network address of its subnet. This host does not know the netmask
// of a subnet behind a router. An address there counts if it ends in .0 and is the first address of its specific routes.
// Without a specific route, the address must end in .0.0.
func isNetworkAddress(facts hostnet.Facts, a netip.Addr) bool {
	subnets, connected := subnetsOf(facts, a)
	if len(subnets) == 0 {
		subnets = []netip.Prefix{netip.PrefixFrom(a, largestSubnet)}
	}
	if !connected && a.As4()[3] != 0 {
		return false
	}
	for _, p := range subnets {
		if !isIPv4Network(p) || p.Masked().Addr() != a {
			return false
		}
	}
	return true
}

// isBroadcastAddress reports whether an IPv4 address is the last address of its subnet. An address behind a router counts if
// it ends in .255 and is the last address of its specific routes.
func isBroadcastAddress(facts hostnet.Facts, a netip.Addr) bool {
	subnets, connected := subnetsOf(facts, a)
	mayEndRoute := !connected && len(subnets) > 0 && a.As4()[3] == 255
	if !connected && !mayEndRoute {
		return false
	}
	for _, p := range subnets {
		if !isIPv4Network(p) || cidr.Last(p.Masked()) != a {
			return false
		}
	}
	return true
}

// translateOwnPackets adds source NAT for the packets of a gateway that has no announced IPv4 address. The gateway's ICMP
// errors can have any announced source. Its connections need an address that no host has, because ACLs identify hosts by
// address. They get the broadcast address of an announced subnet, which no interface can have, but which works for source NAT.
func translateOwnPackets(rules *fw.Desired, facts hostnet.Facts, announced []netip.Prefix) {
	for _, p := range announced {
		if !p.Addr().Is4() {
			continue
		}
		rules.ErrorSource = p.Addr()
		if last := cidr.Last(p); isBroadcastAddress(facts, rules.Map.ToLAN(last)) {
			rules.Source = last
			rules.ErrorSource = last
			for _, own := range connectedIPv4(facts) {
				rules.Own = append(rules.Own, cidr.Host(own.Addr()))
			}
			return
		}
	}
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

// missingSource warns that this host forwards for an IPv4 network, but has no source address that other sites accept.
func missingSource(source netip.Addr, announced []netip.Prefix) []finding.Finding {
	at := slices.IndexFunc(announced, isIPv4Network)
	if source.IsValid() || at < 0 {
		return nil
	}
	return []finding.Finding{{
		Cause: fmt.Sprintf("this host has no address in %v, so its own programs and containers cannot reach other sites over IPv4",
			announced[at]),
		Fix: "give this host an unused address of that prefix, or grant and announce one of its addresses as a /32; " +
			"if the prefix is a whole subnet behind a router and ends in .0, a route for exactly that prefix is enough",
	}}
}
