package record

import (
	"errors"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// MaxPerDelegation bounds how many gateways one delegation may have, so that a stolen issuing key cannot fill the
// memory of all others. PlanetLab had 1,353 machines.
const MaxPerDelegation = 2048

// ErrFull says that a delegation has more gateways than the book takes.
var ErrFull = errors.New("too many gateways of one delegation")

// SetRunning notes whether a gateway answers probes.
func (b *Book) SetRunning(id trust.GatewayID, running bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if e := b.entries[id]; e != nil {
		e.running = running
	}
}

// Running returns how many gateways of a delegation are running, this one included.
func (b *Book) Running(d *trust.Delegation) (n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range b.entries {
		if (e.running || e.record.ID == b.self) && b.sharesLimit(e.record, d) {
			n++
		}
	}
	return n
}

func (b *Book) sharesLimit(r *Record, d *trust.Delegation) bool {
	return b.replicates(r) && r.Chain.Delegation.Number == d.Number && r.Chain.Delegation.Epoch == d.Epoch
}

// admitLocked reports whether there is room for a new gateway, if need be in the place of a revoked one.
func (b *Book) admitLocked(r *Record) bool {
	full, victim := b.victimLocked(r, func(e *entry) bool { return b.revoked(e.record) })
	if victim != nil {
		b.supersedeLocked([]trust.GatewayID{victim.ID})
	}
	return !full || victim != nil
}

// MakeRoom is for the record of a gateway that is known to run. If the book is too full for it, MakeRoom drops a
// gateway that does not run, and returns it. That one gets back in the same way when it starts.
func (b *Book) MakeRoom(r *Record) (trust.GatewayID, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.entries[r.ID] != nil || len(b.names[r.name()]) > 0 {
		return trust.GatewayID{}, false
	}
	_, victim := b.victimLocked(r, func(e *entry) bool { return !e.running && !e.record.Issues })
	if victim == nil {
		return trust.GatewayID{}, false
	}
	b.removeLocked(victim.ID)
	return victim.ID, true
}

// victimLocked reports whether r's delegation is at its limit, and then returns the spare record that expires first.
func (b *Book) victimLocked(r *Record, spare func(*entry) bool) (full bool, victim *Record) {
	limit := MaxPerDelegation
	if b.directory {
		limit = MaxLeaves
	}
	if len(b.entries)-b.copies < limit {
		return false, nil
	}
	n, wanted := 0, !b.revoked(r)
	for _, other := range b.sorted {
		if !b.sharesLimit(other, r.Chain.Delegation) {
			continue
		}
		if n++; wanted && other.ID != b.self && spare(b.entries[other.ID]) &&
			(victim == nil || other.Chain.Certificate.NotAfter.Before(victim.Chain.Certificate.NotAfter)) {
			victim = other
		}
	}
	if n < limit {
		return false, nil
	}
	return true, victim
}
