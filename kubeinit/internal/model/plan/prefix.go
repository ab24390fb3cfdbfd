package plan

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
)

// masked reports whether p is a valid prefix without host bits, and not an IPv4-mapped IPv6 prefix.
func masked(p netip.Prefix) bool { return p.IsValid() && p == p.Masked() && !p.Addr().Is4In6() }

// within reports whether outer contains all of p.
func within(p, outer netip.Prefix) bool {
	return p.Bits() >= outer.Bits() && outer.Contains(p.Addr())
}

// checkDisjoint returns an error if two of the named prefixes overlap.
func checkDisjoint(prefixes map[string]netip.Prefix) error {
	names := slices.SortedFunc(maps.Keys(prefixes), func(a, b string) int {
		return cmp.Or(prefixes[a].Addr().Compare(prefixes[b].Addr()), cmp.Compare(a, b))
	})
	for i := 1; i < len(names); i++ {
		// Comparing neighbours is enough. Two masked prefixes overlap only if one contains the other. In this order, every
		// prefix between the two then overlaps the larger prefix as well.
		if a, b := prefixes[names[i-1]], prefixes[names[i]]; a.Overlaps(b) {
			return fmt.Errorf("%s of %s overlaps %s of %s", b, names[i], a, names[i-1])
		}
	}
	return nil
}

// nthSubnet returns subnet number n, counted from 0, of the subnets of p that have the prefix length bits. n must be
// less than subnetCount(p, bits).
func nthSubnet(p netip.Prefix, bits, n int) netip.Prefix {
	b := p.Addr().AsSlice()
	width := 8 * len(b)
	// Add n to the address, with the lowest bit of n at the last bit of the new prefix, and carry towards the first byte.
	carry := uint64(n) << ((width - bits) % 8)
	for i := (bits - 1) / 8; i >= 0 && carry > 0; i-- {
		carry += uint64(b[i])
		b[i] = byte(carry)
		carry >>= 8
	}
	a, _ := netip.AddrFromSlice(b) // has the length that AsSlice gave it
	return netip.PrefixFrom(a, bits)
}

// subnetCount returns the number of subnets of p that have the prefix length bits, capped at 2^20.
func subnetCount(p netip.Prefix, bits int) int {
	if bits < p.Bits() {
		return 0
	}
	return 1 << min(bits-p.Bits(), 20)
}

// freeSubnet returns the first subnet of p with the prefix length bits that overlaps none of used, and whether one exists.
func freeSubnet(p netip.Prefix, bits int, used []netip.Prefix) (netip.Prefix, bool) {
	for n := range subnetCount(p, bits) {
		candidate := nthSubnet(p, bits, n)
		if !slices.ContainsFunc(used, candidate.Overlaps) {
			return candidate, true
		}
	}
	return netip.Prefix{}, false
}

// dnsAddress returns the tenth address of the service subnet p, which kubeadm gives to the cluster's DNS.
func dnsAddress(p netip.Prefix) netip.Addr {
	a := p.Addr()
	for range 10 {
		a = a.Next()
	}
	return a
}
