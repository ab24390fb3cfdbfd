package router

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// everywhere has 0.0.0.0/0 at index 0, and ::/0 at index 1.
var everywhere = []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}

// within reports whether one of the prefixes contains addr.
func within(list []netip.Prefix, addr netip.Addr) bool { return cidr.CoveredBy(cidr.Host(addr), list) }

// notIn returns the prefixes of list that others lacks.
func notIn(list, others []netip.Prefix) []netip.Prefix {
	known := make(map[netip.Prefix]bool, len(others))
	for _, p := range others {
		known[p] = true
	}
	return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return known[p] })
}

// longestCovering returns the longest of the prefixes that covers p, or the zero value.
func longestCovering(prefixes []netip.Prefix, p netip.Prefix) (longest netip.Prefix) {
	for _, q := range prefixes {
		if cidr.Covers(q, p) && q.Bits() > longest.Bits() {
			longest = q
		}
	}
	return longest
}

// firstIPv4 returns the address of the first IPv4 prefix.
func firstIPv4(prefixes []netip.Prefix) netip.Addr {
	i := slices.IndexFunc(prefixes, func(p netip.Prefix) bool { return p.Addr().Is4() })
	if i < 0 {
		return netip.Addr{}
	}
	return prefixes[i].Addr()
}
