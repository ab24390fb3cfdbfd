// Package lpm has tables and sets of prefixes with longest-prefix match.
//
// It is the only importer of package bart. The compiler instantiates a generic type again in every package that can
// reach the type, and a table of bart has thousands of functions. So no type of bart may appear in a field, in a
// signature, or in a function that the compiler can inline.
package lpm

import (
	"iter"
	"net/netip"

	"github.com/gaissmai/bart"
)

// trie hides the only instantiation of bart.Table. Its values are untyped, and Table restores their type.
type trie interface {
	Insert(netip.Prefix, any)
	Delete(netip.Prefix)
	Get(netip.Prefix) (any, bool)
	Contains(netip.Addr) bool
	Lookup(netip.Addr) (any, bool)
	LookupPrefixLPM(netip.Prefix) (netip.Prefix, any, bool)
	OverlapsPrefix(netip.Prefix) bool
	Supernets(netip.Prefix) iter.Seq2[netip.Prefix, any]
	Subnets(netip.Prefix) iter.Seq2[netip.Prefix, any]
	AllSorted() iter.Seq2[netip.Prefix, any]
	Size() int
}

// emptyTrie answers the reads of every zero Table, and is never written.
var emptyTrie = newTrie()

//go:noinline
func newTrie() trie {
	return new(bart.Table[any])
}

//go:noinline
func insertPersist(t trie, prefix netip.Prefix, value any) trie {
	return t.(*bart.Table[any]).InsertPersist(prefix, value)
}

//go:noinline
func deletePersist(t trie, prefix netip.Prefix) trie {
	return t.(*bart.Table[any]).DeletePersist(prefix)
}
