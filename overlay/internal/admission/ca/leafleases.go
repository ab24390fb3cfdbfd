package ca

import (
	"errors"
	"iter"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	fileLeaves = "issuer.leaves"
	// maxRecentLeaves is how many leases of leaves collect in the ledger's own file before they move to fileLeaves.
	maxRecentLeaves = 64
)

// leafLeases is the content of fileLeaves, with an index.
//
// Every join copies and writes the ledger's own file, which would be slow with the leases of thousands of leaves.
// The lease of a new leaf therefore starts in that file, and moves to fileLeaves later, in a batch.
// A lease can be in both files, and then the later end counts.
type leafLeases struct {
	all    []lease // only renewLeaf changes an element
	index  map[leaseKey][]*lease
	cursor map[string]int // by ticket: where the search for a free slot begins
}

// leaseKey selects leases by name, address or identity. Exactly one field is set.
type leaseKey struct {
	gateway  string
	address  netip.Prefix
	identity key
}

// keys returns a leaseKey for each of the name, address and identity that the lease has.
func (s *lease) keys() []leaseKey {
	all := []leaseKey{{gateway: s.Gateway}, {address: s.Address}, {identity: s.Identity}}
	return slices.DeleteFunc(all, func(k leaseKey) bool { return k == leaseKey{} })
}

func newLeafLeases(all []lease) *leafLeases {
	l := &leafLeases{all: all, index: make(map[leaseKey][]*lease, 3*len(all)), cursor: make(map[string]int)}
	for n := range all {
		for _, k := range all[n].keys() {
			l.index[k] = append(l.index[k], &all[n])
		}
	}
	return l
}

// loadLeafLeases reads fileLeaves. A damaged file counts as empty and only causes a warning, because running leaves have
// records, and get a lease again when they renew.
func (l *ledger) loadLeafLeases(store meshtypes.Store) error {
	var all []lease
	err := state.LoadJSON(store, fileLeaves, &all)
	if errors.Is(err, state.ErrCorrupt) {
		l.leavesDamaged = err
		all = nil
		err = nil
	}
	l.leaves = newLeafLeases(all)
	return err
}

// moveLeafLeases moves the leases of leaves from l.leases to l.leaves once there are maxRecentLeaves of them.
// A moved lease replaces an older lease with the same name and identity, and keeps the later end of the two.
func (l *ledger) moveLeafLeases() {
	var recent []lease
	for _, s := range l.leases {
		if s.Leaf {
			recent = append(recent, s)
		}
	}
	if len(recent) < maxRecentLeaves {
		return
	}
	type holder struct {
		gateway  string
		identity key
	}
	moved := make(map[holder]*lease)
	for n, s := range recent {
		moved[holder{s.Gateway, s.Identity}] = &recent[n]
	}
	// older gets the stored leases that no recent lease replaces. A replaced lease passes its end to its replacement.
	older := slices.DeleteFunc(slices.Clone(l.leaves.all), func(s lease) bool {
		replacement := moved[holder{s.Gateway, s.Identity}]
		if replacement == nil {
			return false
		}
		replacement.Until = latest(replacement.Until, s.Until)
		return true
	})
	cursor := l.leaves.cursor
	l.leases = slices.DeleteFunc(l.leases, func(s lease) bool { return s.Leaf })
	l.leaves = newLeafLeases(append(older, recent...))
	l.leaves.cursor = cursor
	*l.version++
}

// findLeases returns the leases that match k, from the ledger's own file and from fileLeaves.
func (l *ledger) findLeases(k leaseKey) (found []*lease) {
	for n := range l.leases {
		s := &l.leases[n]
		sameAddress := s.Address == k.address && k.address.IsValid()
		if s.Gateway == k.gateway || s.Identity == k.identity || sameAddress {
			found = append(found, s)
		}
	}
	return append(found, l.leaves.index[k]...)
}

// allLeases yields the leases of both files.
func (l *ledger) allLeases() iter.Seq[lease] {
	return func(yield func(lease) bool) {
		for _, list := range [][]lease{l.leases, l.leaves.all} {
			for _, s := range list {
				if !yield(s) {
					return
				}
			}
		}
	}
}
