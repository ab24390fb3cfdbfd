package engine

import (
	"cmp"
	"net/netip"
	"slices"
)

// sortKey is the prefix of a list element, with the element's position in the list.
type sortKey struct {
	addr     netip.Addr
	bits, at int
}

// sortKeys is reusable scratch space for appendSortedByPrefix.
type sortKeys []sortKey

// appendSortedByPrefix appends the elements of list to out, in a stable order ascending by prefix. The prefixes must be
// well-formed. The function sorts small keys, because a stable sort of the list would move each large element many times.
func appendSortedByPrefix[T any](out, list []T, keys *sortKeys, prefix func(*T) netip.Prefix) []T {
	*keys = (*keys)[:0]
	for i := range list {
		p := prefix(&list[i])
		*keys = append(*keys, sortKey{p.Addr(), p.Bits(), i})
	}
	slices.SortFunc(*keys, func(a, b sortKey) int {
		if c := a.addr.Compare(b.addr); c != 0 {
			return c
		}
		return cmp.Or(a.bits-b.bits, a.at-b.at)
	})
	out = slices.Grow(out, len(list))
	for _, key := range *keys {
		out = append(out, list[key.at])
	}
	return out
}
