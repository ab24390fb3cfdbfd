package ca

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// freeSlotLocked returns the first free name and address of a ticket, or an error if the organisation is full or no slot is free.
//
// Names are reused as early as possible.
func (i *Issuer) freeSlotLocked(id string, t *ledgerTicket, now time.Time) (lease, error) {
	switch registry := i.cfg.Registry; {
	case registry == nil: // Without a registry, the numbers of leaves and gateways are unknown.
	case t.Leaf && registry.Directory().Len() >= record.MaxLeaves && i.leafCount() >= record.MaxLeaves:
		return lease{}, fmt.Errorf("the organisation has %d leaves, which is the limit", record.MaxLeaves)
	case t.Ephemeral && !t.Leaf && registry.Running(i.delegation) >= record.MaxPerDelegation*3/4:
		return lease{}, fmt.Errorf("the organisation has %d gateways, and keeps the remaining places for permanent ones",
			record.MaxPerDelegation*3/4)
	}
	if err := i.checkCapacityLocked(now); err != nil && !t.Ephemeral {
		return lease{}, err
	}
	if slot, ok := i.ledger.preferUnrevoked(i.freeSlotsLocked(id, t, now)); ok {
		return slot, nil
	}
	advice := "that of an ephemeral member is free a quarter of an hour after it has stopped"
	if i.keepsLeases.Load() {
		advice = "another issuer does not answer, and that of a killed member is free only when that issuer is back or removed"
	}
	switch {
	case t.Pooled:
		return lease{}, fmt.Errorf("no address of %v is free, of %d; %s", t.Prefixes[0], t.Slots(t.Prefixes), advice)
	case t.Reusable():
		return lease{}, fmt.Errorf("no name from %s-1 to %s-%d is free; %s", t.Gateway, t.Gateway, t.Slots(t.Prefixes), advice)
	}
	return lease{}, fmt.Errorf("the name %s is not free; %s", t.Gateway, advice)
}

// preferUnrevoked returns the first slot whose name no removed member had, or else the first slot. Local rules and
// host firewalls may still trust the address of a removed member.
func (l *ledger) preferUnrevoked(slots iter.Seq[lease]) (first lease, ok bool) {
	revoked := l.removedGateways()
	for slot := range slots {
		if !revoked[slot.Gateway] {
			return slot, true
		}
		if !ok {
			first = slot
			ok = true
		}
	}
	return first, ok
}

// freeSlotsLocked yields the free slots of a ticket. A slot is taken if a lease, a live member, a valid record or another
// open ticket has its name or address.
// As an exception, a ticket for one permanent gateway may take the slot of the member with its name, and replaces that member.
// id is empty for a ticket that is not stored yet.
func (i *Issuer) freeSlotsLocked(id string, t *ledgerTicket, now time.Time) iter.Seq[lease] {
	l := i.ledger
	takenNames := make(map[string]bool)
	takenAddresses := make(map[netip.Prefix]bool)
	var takenNetworks []netip.Prefix // the prefixes of more than one address that overlap the pool
	replaces := !t.Reusable() && !t.Ephemeral
	blocksSlot := func(gateway string) bool { return !replaces || gateway != t.Gateway }
	markTaken := func(name string, prefixes ...netip.Prefix) {
		if !blocksSlot(name) {
			return
		}
		takenNames[name] = true
		for _, p := range prefixes {
			if p.IsSingleIP() {
				takenAddresses[p] = true
			} else if t.Pooled && p.Overlaps(t.Prefixes[0]) {
				takenNetworks = append(takenNetworks, p)
			}
		}
	}
	for _, s := range l.leases {
		markTaken(s.Gateway, s.Address)
	}
	for _, m := range l.members.rows {
		if m.live() {
			markTaken(m.Gateway, m.prefixes()...)
		}
	}
	for _, r := range i.unrevoked(i.gatewayRecords()) {
		if c := r.Chain.Certificate; r.ValidAt(now) {
			markTaken(c.Gateway, c.Prefixes()...)
		}
	}
	for otherID, other := range l.openTickets(now) {
		// Only a single-use ticket without a pool reserves one particular name and its prefixes.
		if otherID != id && other.Uses == 0 && !other.Pooled {
			markTaken(other.Gateway, other.Prefixes...)
		}
	}
	slotAt := i.slotOrderLocked(t)
	return func(yield func(lease) bool) {
		slots := t.Slots(t.Prefixes)
		// For a ticket for leaves, the search resumes at the first slot that the last search found free.
		start := l.leaves.cursor[id]
		cursorSaved := false
		for offset := range slots {
			position := (start + offset) % slots
			name, prefixes := t.Slot(slotAt(position), t.Gateway, t.Prefixes)
			slot := lease{Gateway: name}
			if t.Pooled {
				slot.Address = prefixes[0]
			}
			taken := takenNames[name] || takenAddresses[slot.Address] || slices.ContainsFunc(takenNetworks, slot.Address.Overlaps)
			// There can be thousands of leaves, so they are looked up for each slot instead of being marked above.
			if taken || slices.ContainsFunc(i.leavesInLocked(slot, now), blocksSlot) {
				continue
			}
			if t.Leaf && id != "" && !cursorSaved {
				l.leaves.cursor[id] = position
				cursorSaved = true
			}
			if !yield(slot) {
				return
			}
		}
	}
}

// leavesInLocked returns the names of the leaves that have the name or address of a slot, by a record or by fileLeaves.
func (i *Issuer) leavesInLocked(slot lease, now time.Time) (names []string) {
	for _, k := range slot.keys() {
		for _, s := range i.ledger.leaves.index[k] {
			names = append(names, s.Gateway)
		}
	}
	if i.cfg.Registry == nil {
		return names
	}
	for _, r := range i.unrevoked(i.cfg.Registry.Directory().Leaves(slot.Gateway, slot.Address.Addr().String())) {
		c := r.Chain.Certificate
		// The directory also finds a leaf by the name of its site, which is no conflict.
		onlySiteMatches := c.Gateway != slot.Gateway && c.Site == slot.Gateway
		if r.ValidAt(now) && !onlySiteMatches {
			names = append(names, c.Gateway)
		}
	}
	return names
}
