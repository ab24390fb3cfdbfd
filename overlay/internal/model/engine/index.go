package engine

import (
	"iter"
	"net/netip"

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
	at := -1                                    // the position of the newest entry of the chosen prefix
	for _, last := range x.table.Supernets(p) { // the longest comes first, so the loop ends with the shortest
		at = last
	}
	if at < 0 {
		for _, last := range x.table.Subnets(p) {
			at = last
			break
		}
	}
	for ; at >= 0; at = x.entries[at].previous { // the list ends with the oldest value
		found, ok = x.entries[at].value, true
	}
	return found, ok
}
