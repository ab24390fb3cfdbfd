package record

import (
	"errors"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// MaxPerDelegation limits the gateways of one organisation in one epoch, so that a stolen issuing key cannot fill the
// memory of all other gateways. For comparison, PlanetLab had 1,353 machines.
//
// At the limit, a new gateway gets in only by evicting another gateway of that organisation. Any new gateway may evict
// a revoked gateway (admitLocked). A gateway that is known to be running may also evict a stopped gateway (MakeRoom).
const MaxPerDelegation = 2048

// ErrFull says that the book already has the maximum number of gateways of a delegation.
var ErrFull = errors.New("too many gateways of one delegation")

// SetRunning notes whether a gateway answers probes.
func (b *Book) SetRunning(id trust.GatewayID, running bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if e := b.entries[id]; e != nil {
		e.running = running
	}
}

// Running returns how many gateways of a delegation are running, including this gateway.
func (b *Book) Running(d *trust.Delegation) (n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range b.entries {
		if (e.running || e.record.ID == b.self) && b.countsTowardsLimit(e.record, d) {
			n++
		}
	}
	return n
}

// countsTowardsLimit reports whether r counts towards the limit for the gateways of d.
func (b *Book) countsTowardsLimit(r *Record, d *trust.Delegation) bool {
	return b.replicates(r) && r.Chain.Delegation.Number == d.Number && r.Chain.Delegation.Epoch == d.Epoch
}

// admitLocked reports whether the book has room for the new gateway r. At the limit, it evicts a revoked gateway to make room.
func (b *Book) admitLocked(r *Record) bool {
	full, victim := b.victimLocked(r, func(e *entry) bool { return b.revoked(e.record) })
	if victim != nil {
		b.supersedeLocked([]trust.GatewayID{victim.ID})
	}
	return !full || victim != nil
}

// MakeRoom makes room for r, the record of a gateway that is known to be running. If the limit would keep r out, MakeRoom
// evicts a gateway that is neither running nor an issuer, and returns its ID and true. The evicted gateway is admitted
// in the same way when it starts. r needs no room if the book already has its ID or its name.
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

// victimLocked reports whether the delegation of r is at its limit. If so, victim is the evictable record of that
// delegation that expires first. victim is nil if there is no such record, or if r itself is revoked.
func (b *Book) victimLocked(r *Record, evictable func(*entry) bool) (full bool, victim *Record) {
	limit := MaxPerDelegation
	if b.directory {
		limit = MaxLeaves
	}
	if len(b.entries)-b.copies < limit {
		return false, nil // all delegations together are below the limit, so there is no need to count
	}
	count := 0
	mayEvict := !b.revoked(r)
	for _, other := range b.sorted {
		if !b.countsTowardsLimit(other, r.Chain.Delegation) {
			continue
		}
		count++
		if !mayEvict || other.ID == b.self || !evictable(b.entries[other.ID]) {
			continue
		}
		if victim == nil || other.Chain.Certificate.NotAfter.Before(victim.Chain.Certificate.NotAfter) {
			victim = other
		}
	}
	if count < limit {
		return false, nil
	}
	return true, victim
}
