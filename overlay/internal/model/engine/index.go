package engine

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
)

// index finds the values of the prefixes that overlap a prefix. The zero value is empty.
type index[T any] struct {
	table   lpm.Table[int] // the last entry of each prefix
	entries []entry[T]
}

// entry is a value in the list of one prefix.
type entry[T any] struct {
	value    T
	previous int // in entries; -1: none
}

// reset empties the index and keeps the memory of its entries.
func (x *index[T]) reset() { x.table, x.entries = lpm.Table[int]{}, x.entries[:0] }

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
		list := func(at int) bool {
			for ; at >= 0; at = x.entries[at].previous {
				if !yield(x.entries[at].value) {
					return false
				}
			}
			return true
		}
		for _, last := range x.table.Supernets(p) {
			if !list(last) {
				return
			}
		}
		for q, last := range x.table.Subnets(p) {
			if q != p && !list(last) {
				return
			}
		}
	}
}

// overlap returns the value that was added first to one prefix that shares an address with p:
// the shortest that contains p, else the lowest inside p.
func (x *index[T]) overlap(p netip.Prefix) (found T, ok bool) {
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

// place is a prefix and where in a list it stands.
type place struct {
	addr     netip.Addr
	bits, at int
}

// places is memory for byPrefix.
type places []place

// byPrefix appends list to out, ascending by well-formed prefixes, equal ones in their order. It
// sorts places: a stable sort of the list itself moves each of its long elements many times.
func byPrefix[T any](out, list []T, room *places, prefix func(*T) netip.Prefix) []T {
	*room = (*room)[:0]
	for i := range list {
		p := prefix(&list[i])
		*room = append(*room, place{p.Addr(), p.Bits(), i})
	}
	slices.SortFunc(*room, func(a, b place) int {
		if c := a.addr.Compare(b.addr); c != 0 {
			return c
		}
		return cmp.Or(a.bits-b.bits, a.at-b.at)
	})
	out = slices.Grow(out, len(list))
	for _, p := range *room {
		out = append(out, list[p.at])
	}
	return out
}

// emptied returns an empty map, in the memory of m if there is any.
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
