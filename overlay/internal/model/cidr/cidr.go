// Package cidr has set operations on short lists of IP prefixes, such as the grants of one certificate.
package cidr

import (
	"net/netip"
	"slices"
)

// Covers reports whether inner lies within outer.
func Covers(outer, inner netip.Prefix) bool {
	return outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
}

// CoveredBy reports whether p lies within a prefix of list.
func CoveredBy(p netip.Prefix, list []netip.Prefix) bool {
	return slices.ContainsFunc(list, func(outer netip.Prefix) bool { return Covers(outer, p) })
}

// Sorted returns prefixes without duplicates, in the order of netip.Prefix.Compare, which certificates use too.
func Sorted(prefixes []netip.Prefix) []netip.Prefix {
	out := slices.Clone(prefixes)
	slices.SortFunc(out, netip.Prefix.Compare)
	return slices.Compact(out)
}

// Normalize sorts prefixes and drops those that lie within another.
func Normalize(prefixes []netip.Prefix) []netip.Prefix {
	var out []netip.Prefix
	for _, p := range Sorted(prefixes) {
		if !slices.ContainsFunc(prefixes, func(q netip.Prefix) bool { return q != p && Covers(q, p) }) {
			out = append(out, p)
		}
	}
	return out
}

// Without returns the prefixes that lie within no prefix of list. Unlike Difference, it never splits a prefix.
func Without(prefixes, list []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(prefixes), func(p netip.Prefix) bool { return CoveredBy(p, list) })
}

// Intersect returns the addresses that both lists have, sorted.
func Intersect(a, b []netip.Prefix) []netip.Prefix {
	var out []netip.Prefix
	// If two prefixes overlap, one lies within the other, and the smaller prefix is their intersection.
	for _, p := range slices.Concat(a, b) {
		if CoveredBy(p, a) && CoveredBy(p, b) {
			out = append(out, p)
		}
	}
	return Normalize(out)
}

// Host returns the prefix of a host route to a: a /32 or /128.
func Host(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// Within returns the elements of sorted whose address is in p. addr returns the address of an element, and sorted must be
// ascending by that address.
func Within[T any](p netip.Prefix, sorted []T, addr func(T) netip.Addr) []T {
	first, _ := slices.BinarySearchFunc(sorted, p.Masked().Addr(), func(x T, a netip.Addr) int { return addr(x).Compare(a) })
	end := first
	for end < len(sorted) && p.Contains(addr(sorted[end])) {
		end++
	}
	return sorted[first:end]
}

// Last returns the last address of a valid prefix.
func Last(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for bit := p.Bits(); bit < 8*len(b); bit++ {
		b[bit/8] |= 0x80 >> (bit % 8)
	}
	last, _ := netip.AddrFromSlice(b)
	return last
}

// Subtract returns the addresses of p that are in no prefix of list, as prefixes.
func Subtract(p netip.Prefix, list []netip.Prefix) []netip.Prefix {
	if CoveredBy(p, list) {
		return nil
	}
	list = slices.DeleteFunc(slices.Clone(list), func(q netip.Prefix) bool { return !p.Overlaps(q) })
	if len(list) == 0 {
		return []netip.Prefix{p}
	}
	// The list covers only a part of p, so each half of p is handled separately.
	low := netip.PrefixFrom(p.Addr(), p.Bits()+1)
	high := netip.PrefixFrom(Last(p), p.Bits()+1).Masked()
	return append(Subtract(low, list), Subtract(high, list)...)
}

// Difference returns the addresses of a that are not in b, as prefixes.
func Difference(a, b []netip.Prefix) (out []netip.Prefix) {
	for _, p := range a {
		out = append(out, Subtract(p, b)...)
	}
	return out
}
