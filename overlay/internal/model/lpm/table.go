package lpm

import (
	"iter"
	"net/netip"
)

// Table maps IPv4 and IPv6 prefixes to values. It masks each prefix, and ignores invalid prefixes. The zero value is
// empty. A Table must not be copied after its first use. Concurrent reads are safe while no goroutine writes.
type Table[V any] struct {
	trie trie // nil until the first Insert
}

// read returns the trie for lookups. For a zero Table it returns emptyTrie, so that a read never modifies the Table.
func (t *Table[V]) read() trie {
	if t.trie == nil {
		return emptyTrie
	}
	return t.trie
}

// Insert sets the value of a prefix. A value that is not a pointer may cost an allocation.
func (t *Table[V]) Insert(prefix netip.Prefix, value V) {
	if t.trie == nil {
		t.trie = newTrie()
	}
	t.trie.Insert(prefix, value)
}

// Delete removes a prefix, and leaves its subnets.
func (t *Table[V]) Delete(prefix netip.Prefix) {
	if t.trie != nil {
		t.trie.Delete(prefix)
	}
}

// InsertPersist returns a table in which the prefix has the value, and leaves t unchanged. Both tables share memory,
// so the caller must not call Insert or Delete on either table afterwards.
func (t *Table[V]) InsertPersist(prefix netip.Prefix, value V) *Table[V] {
	return &Table[V]{insertPersist(t.read(), prefix, value)}
}

// DeletePersist returns a table without the prefix, and leaves t unchanged. The tables share memory, as after InsertPersist.
func (t *Table[V]) DeletePersist(prefix netip.Prefix) *Table[V] {
	if t.trie == nil {
		return new(Table[V])
	}
	return &Table[V]{deletePersist(t.trie, prefix)}
}

// Size returns the number of prefixes.
func (t *Table[V]) Size() int {
	return t.read().Size()
}

// Get returns the value of exactly this prefix.
func (t *Table[V]) Get(prefix netip.Prefix) (V, bool) {
	value, found := t.read().Get(prefix)
	return typed[V](value), found
}

// Lookup returns the value of the longest prefix that contains the address. It does not allocate.
func (t *Table[V]) Lookup(addr netip.Addr) (V, bool) {
	value, found := t.read().Lookup(addr)
	return typed[V](value), found
}

// LookupPrefix returns the longest prefix that contains or equals the given prefix, and its value.
func (t *Table[V]) LookupPrefix(prefix netip.Prefix) (netip.Prefix, V, bool) {
	match, value, found := t.read().LookupPrefixLPM(prefix)
	return match, typed[V](value), found
}

// Supernets yields the entries that contain or equal the prefix, the longest first.
func (t *Table[V]) Supernets(prefix netip.Prefix) iter.Seq2[netip.Prefix, V] {
	return typedEntries[V](t.read().Supernets(prefix))
}

// Subnets yields the entries that the prefix contains or equals, in the order of All.
func (t *Table[V]) Subnets(prefix netip.Prefix) iter.Seq2[netip.Prefix, V] {
	return typedEntries[V](t.read().Subnets(prefix))
}

// All yields every entry, ascending by address and then by length.
func (t *Table[V]) All() iter.Seq2[netip.Prefix, V] {
	return typedEntries[V](t.read().AllSorted())
}

// typed converts a value of the trie back to V. It returns the zero value for nil, which the trie returns when it finds nothing.
func typed[V any](value any) V {
	v, _ := value.(V)
	return v
}

func typedEntries[V any](entries iter.Seq2[netip.Prefix, any]) iter.Seq2[netip.Prefix, V] {
	return func(yield func(netip.Prefix, V) bool) {
		entries(func(prefix netip.Prefix, value any) bool {
			return yield(prefix, typed[V](value))
		})
	}
}
