package router

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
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
// It is the network address of the first prefix, which no host has. Directly connected prefixes come first, so that
// connections survive a wider grant. Reusing the address of another interface would take that interface's multicast
// groups: programs name an interface by its address, and the kernel picks the newest (__ip_dev_find). Only a /31
// (RFC 3021) or /32 has no spare address; then it is this host's address in that prefix, if it has one.
func overlaySource(facts hostnet.Facts, announced []netip.Prefix) netip.Addr {
	for _, connected := range []bool{true, false} {
		for _, p := range announced {
			if p.Addr().Is4() && p.Bits() < 31 && !p.Masked().Addr().IsUnspecified() && ownAddress(facts, p).IsValid() == connected {
				return p.Masked().Addr()
			}
		}
	}
	v4, _ := ownSources(facts, announced)
	return v4
}
