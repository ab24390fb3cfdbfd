package lpm

import (
	"iter"
	"net/netip"
)

// Set is a [Table] without values. The zero value is empty.
type Set struct {
	table Table[struct{}]
}

// Insert adds a prefix.
func (s *Set) Insert(prefix netip.Prefix) {
	s.table.Insert(prefix, struct{}{})
}

// InsertPersist returns a set with the prefix, and leaves s unchanged; see [Table.InsertPersist].
func (s *Set) InsertPersist(prefix netip.Prefix) *Set {
	return &Set{*s.table.InsertPersist(prefix, struct{}{})}
}

// DeletePersist returns a set without the prefix, and leaves s unchanged; see [Table.InsertPersist].
func (s *Set) DeletePersist(prefix netip.Prefix) *Set {
	return &Set{*s.table.DeletePersist(prefix)}
}

// Size returns the number of prefixes.
func (s *Set) Size() int {
	return s.table.Size()
}

// Contains reports whether a prefix of the set contains the address.
func (s *Set) Contains(addr netip.Addr) bool {
	return s.table.read().Contains(addr)
}

// ContainsPrefix reports whether a single prefix of the set contains or equals the given prefix.
func (s *Set) ContainsPrefix(prefix netip.Prefix) bool {
	_, _, found := s.table.LookupPrefix(prefix)
	return found
}

// OverlapsPrefix reports whether the set and the prefix have an address in common.
func (s *Set) OverlapsPrefix(prefix netip.Prefix) bool {
	return s.table.read().OverlapsPrefix(prefix)
}

// Equal reports whether both sets have the same prefixes.
func (s *Set) Equal(other *Set) bool {
	if s.Size() != other.Size() {
		return false
	}
	for prefix := range s.All() {
		if _, found := other.table.Get(prefix); !found {
			return false
		}
	}
	return true
}

// Subnets yields the prefixes that the given prefix contains or equals, in the order of All.
func (s *Set) Subnets(prefix netip.Prefix) iter.Seq[netip.Prefix] {
	return prefixesOf(s.table.read().Subnets(prefix))
}

// All yields every prefix, ascending by address and then by length.
func (s *Set) All() iter.Seq[netip.Prefix] {
	return prefixesOf(s.table.read().AllSorted())
}

func prefixesOf(entries iter.Seq2[netip.Prefix, any]) iter.Seq[netip.Prefix] {
	return func(yield func(netip.Prefix) bool) {
		entries(func(prefix netip.Prefix, _ any) bool {
			return yield(prefix)
		})
	}
}
