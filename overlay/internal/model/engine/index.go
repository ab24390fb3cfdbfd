package engine

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
)

// index maps prefixes to values, and finds the values of all prefixes that overlap a given prefix. A prefix may have
// several values, which form a linked list from the newest to the oldest. The zero value is empty.
type index[T any] struct {
	table   lpm.Table[int] // for each prefix, the position of its newest entry in entries
	entries []entry[T]     // the lists of all prefixes
}

// entry is a value in the list of one prefix.
type entry[T any] struct {
	value    T
	previous int // the position of the next older entry of the same prefix; -1 if there is none
}

// reset empties the index and keeps the memory of its entries.
func (x *index[T]) reset() {
	x.table = lpm.Table[int]{}
	x.entries = x.entries[:0]
}

// add inserts a well-formed prefix.
func (x *index[T]) add(p netip.Prefix, value T) {
	last, found := x.table.Get(p)
	if !found {
		last = -1
	}
	x.table.Insert(p, len(x.entries))
	x.entries = append(x.entries, entry[T]{value, last})
}

// overlapping yields the values of all prefixes that share an address with p, in no particular order.
func (x *index[T]) overlapping(p netip.Prefix) iter.Seq[T] {
	return func(yield func(T) bool) {
		yieldList := func(at int) bool {
			for ; at >= 0; at = x.entries[at].previous {
				if !yield(x.entries[at].value) {
					return false
				}
			}
			return true
		}
		for _, last := range x.table.Supernets(p) {
			if !yieldList(last) {
				return
			}
		}
		for q, last := range x.table.Subnets(p) {
			if q != p && !yieldList(last) { // Supernets has yielded p itself
				return
			}
		}
	}
}

// firstOverlap returns a single value whose prefix overlaps p. It chooses the shortest prefix that contains p, or else
// the lowest prefix inside p, and returns the oldest value of that prefix.
func (x *index[T]) firstOverlap(p netip.Prefix) (found T, ok bool) {
	at := -1
	for _, last := range x.table.Supernets(p) { // longest first
		at = last
	}
	if at < 0 {
		for _, last := range x.table.Subnets(p) {
			at = last
			break
		}
	}
	for ; at >= 0; at = x.entries[at].previous {
		found, ok = x.entries[at].value, true
	}
	return found, ok
}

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

// emptied clears m and returns it, or returns a new map if m is nil.
func emptied[K comparable, V any](m map[K]V) map[K]V {
	if m == nil {
		return make(map[K]V)
	}
	clear(m)
	return m
}

// wellFormed reports whether p is a prefix without host bits that is not
// written as an IPv4-mapped IPv6 address.
func wellFormed(p netip.Prefix) bool {
	return p.IsValid() && p == p.Masked() && !p.Addr().Is4In6()
}
