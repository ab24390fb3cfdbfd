package engine

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"sort"
)

// index finds the prefixes that overlap a prefix without looking at all.
type index[T any] struct {
	added   []entry[T]
	entries []entry[T]
	first   map[netip.Prefix]int // of equal prefixes, the first in entries
	lengths [2][129]bool         // which prefix lengths occur, by family
}

type entry[T any] struct {
	prefix netip.Prefix
	value  T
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

// add takes a prefix, which must be well formed, for the next build.
func (x *index[T]) add(p netip.Prefix, value T) { x.added = append(x.added, entry[T]{p, value}) }

// build makes x the index of what was added since the last time.
func (x *index[T]) build(room *places) {
	x.entries = byPrefix(x.entries[:0], x.added, room, func(e *entry[T]) netip.Prefix { return e.prefix })
	x.added, x.first, x.lengths = x.added[:0], emptied(x.first), [2][129]bool{}
	for i := range slices.Backward(x.entries) {
		p := x.entries[i].prefix
		x.first[p], x.lengths[family(p)][p.Bits()] = i, true
	}
}

// emptied returns an empty map, in the memory of m if there is any.
func emptied[K comparable, V any](m map[K]V) map[K]V {
	if m == nil {
		return make(map[K]V)
	}
	clear(m)
	return m
}

// covering yields the values of all prefixes that contain p or equal it, the
// shortest first.
func (x *index[T]) covering(p netip.Prefix) iter.Seq[T] {
	return func(yield func(T) bool) {
		for bits, occurs := range x.lengths[family(p)][:p.Bits()+1] {
			if !occurs {
				continue
			}
			q := netip.PrefixFrom(p.Addr(), bits).Masked()
			i, ok := x.first[q]
			if !ok {
				continue
			}
			for ; i < len(x.entries) && x.entries[i].prefix == q; i++ {
				if !yield(x.entries[i].value) {
					return
				}
			}
		}
	}
}

// overlapping yields the values of all prefixes that share an address with p.
func (x *index[T]) overlapping(p netip.Prefix) iter.Seq[T] {
	return func(yield func(T) bool) {
		for v := range x.covering(p) {
			if !yield(v) {
				return
			}
		}
		// What lies inside of p follows p in the order of prefixes.
		i := sort.Search(len(x.entries), func(i int) bool { return x.entries[i].prefix.Compare(p) > 0 })
		for ; i < len(x.entries) && p.Contains(x.entries[i].prefix.Addr()); i++ {
			if !yield(x.entries[i].value) {
				return
			}
		}
	}
}

// overlap returns the value of one prefix that shares an address with p: of
// those that contain p the shortest, else the first inside of p.
func (x *index[T]) overlap(p netip.Prefix) (found T, ok bool) {
	x.overlapping(p)(func(v T) bool {
		found, ok = v, true
		return false
	})
	return found, ok
}

func family(p netip.Prefix) int {
	if p.Addr().Is4() {
		return 0
	}
	return 1
}

// wellFormed reports whether p is a prefix without host bits that is not
// written as an IPv4-mapped IPv6 address.
func wellFormed(p netip.Prefix) bool {
	return p.IsValid() && p == p.Masked() && !p.Addr().Is4In6()
}
