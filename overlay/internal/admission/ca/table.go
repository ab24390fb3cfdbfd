package ca

import (
	"bytes"
	"encoding/json"
	"maps"
)

// row is an element of a join-semilattice: join is commutative, associative and idempotent, and changes neither
// operand. So the order in which an issuer learns things, and how often, does not matter.
type row[V any] interface{ join(other V) V }

// table is a replicated map. Its rows are immutable.
type table[K comparable, V row[V]] struct {
	rows     map[K]V
	versions map[K]uint64 // when each row last changed, for incremental replication; not stored
	version  *uint64      // the number of changes to all tables of the ledger
}

func newTable[K comparable, V row[V]](version *uint64) table[K, V] {
	return table[K, V]{make(map[K]V), make(map[K]uint64), version}
}

// merge joins v with the row of k, or adds v if k has no row. Usually v has only the fields that are to change, and
// the row keeps its other fields.
func (t table[K, V]) merge(k K, v V) {
	if old, ok := t.rows[k]; ok {
		v = old.join(v)
		if sameJSON(old, v) {
			return
		}
	}
	t.set(k, v)
}

func (t table[K, V]) mergeAll(rows map[K]V) {
	for k, v := range rows {
		t.merge(k, v)
	}
}

// set overwrites a row. Apart from merge, only pruning may call set or deleteFunc: other issuers join rows, and
// therefore never learn that a value was removed.
func (t table[K, V]) set(k K, v V) {
	*t.version++
	t.rows[k] = v
	t.versions[k] = *t.version
}

func (t table[K, V]) deleteFunc(obsolete func(K, V) bool) {
	for k, v := range t.rows {
		if obsolete(k, v) {
			*t.version++
			delete(t.rows, k)
			delete(t.versions, k)
		}
	}
}

// between returns the rows whose version is higher than after, and not higher than last.
func (t table[K, V]) between(after, last uint64) map[K]V {
	out := make(map[K]V)
	for k, version := range t.versions {
		if version > after && version <= last {
			out[k] = t.rows[k]
		}
	}
	return out
}

func (t table[K, V]) clone(version *uint64) table[K, V] {
	return table[K, V]{maps.Clone(t.rows), maps.Clone(t.versions), version}
}

func sameJSON[V any](a, b V) bool {
	x, errX := json.Marshal(a)
	y, errY := json.Marshal(b)
	return errX == nil && errY == nil && bytes.Equal(x, y)
}
