package ca

import (
	"bytes"
	"crypto/ecdh"
	"encoding/hex"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// The issuer that has made a ticket is its owner. For a reusable ephemeral ticket, the other issuers of the
// organisation are standbys, which admit members while they do not reach the owner. The requests of such a ticket are
// encrypted to a key of the ticket, which the ledger replicates.

// standbyKeys are what a standby needs of a ticket. A stored row may lack them.
type standbyKeys struct {
	Request    []byte `json:"request"`    // the X25519 private key that decrypts the requests
	Delegation []byte `json:"delegation"` // of the issuing key that has signed the ticket
}

// join prefers present keys to nil. If the keys differ, the byte order makes all issuers decide alike.
func (k *standbyKeys) join(other *standbyKeys) *standbyKeys {
	if k == nil {
		return other
	}
	if other != nil && bytes.Compare(slices.Concat(other.Request, other.Delegation), slices.Concat(k.Request, k.Delegation)) > 0 {
		return other
	}
	return k
}

// requestKey derives the key that decrypts the requests for a ticket from the link key of the ticket's owner.
// The owner can therefore still decrypt and refuse a request after its ledger has lost the ticket.
func requestKey(owner *state.Identity, ticket [16]byte) *ecdh.PrivateKey {
	seed := trust.Hash("ticket-request-key", owner.Keys.Link.Bytes(), ticket[:])
	private, _ := ecdh.X25519().NewPrivateKey(seed[:]) // any 32 bytes are a key
	return private
}

// openRequest decrypts a request for a ticket of this issuer, or for a ticket of which this issuer is a standby.
// It tries three keys: the ticket's key in the ledger, this gateway's link key (the X25519 key to which the requests for tickets
// without standbys are encrypted), and the derived key of an own ticket whose row is lost.
func (i *Issuer) openRequest(sealed []byte, self *state.Identity) (*trust.EnrolRequest, error) {
	if private := i.replicatedKey(sealed); private != nil {
		return trust.OpenRequest(self.Mesh, private, sealed)
	}
	if req, err := trust.OpenRequest(self.Mesh, self.Keys.Link, sealed); err == nil {
		return req, nil
	}
	return trust.OpenRequest(self.Mesh, requestKey(self, trust.RequestedTicket(sealed)), sealed)
}

// IsStandby reports whether Redeem can answer an encrypted request for the ticket of another issuer.
func (i *Issuer) IsStandby(sealed []byte) bool { return i.replicatedKey(sealed) != nil }

// replicatedKey returns the ledger's key for the ticket that an encrypted request names, or nil if the ticket has no standby keys.
func (i *Issuer) replicatedKey(sealed []byte) *ecdh.PrivateKey {
	id := trust.RequestedTicket(sealed)
	i.mu.Lock()
	t := i.ledger.tickets.rows[hex.EncodeToString(id[:])]
	i.mu.Unlock()
	if t == nil || t.Standby == nil {
		return nil
	}
	private, _ := ecdh.X25519().NewPrivateKey(t.Standby.Request) // nil if the key is malformed
	return private
}

// redeemsLocked reports whether this issuer is the owner or a standby of a ticket. A standby stops redeeming once the
// owner is removed or the owner's issuing key is revoked, because an attacker may have made the ticket.
func (i *Issuer) redeemsLocked(t *ledgerTicket) bool {
	if t.Owner == i.ledger.id {
		return true
	}
	if t.Standby == nil || !t.hasStandbys() || i.ledger.members.rows[t.By].ended() {
		return false
	}
	d, err := trust.DecodeDelegation(t.Standby.Delegation)
	if err != nil || !i.sharesLedger(d) || i.revoked(AnyChain(*d)) {
		return false
	}
	keyRevoked := i.cfg.Registry != nil && i.cfg.Revocations.KeyRevoked(d)
	return !keyRevoked
}

// lacksSuccessor reports whether the operator must replace a ticket with standbys. That is so if the ticket has admitted
// members and would still be usable, but its owner was removed, and its site has no other open reusable ticket.
func (l *ledger) lacksSuccessor(t *ledgerTicket, now time.Time) bool {
	usable := t.Redeemed.IsZero() && !t.Cancelled && !now.After(t.Expiry)
	inUse := t.hasStandbys() && t.Joins > 0 && usable
	if !inUse || l.open(t, now) {
		return false
	}
	for _, other := range l.openTickets(now) {
		if other.Site == t.Site && other.Uses != 0 {
			return false
		}
	}
	return true
}

func (t *ledgerTicket) hasStandbys() bool { return t.Ephemeral && t.Reusable() }

// standbys returns the records of the issuers other than the owner of a ticket.
func (i *Issuer) standbys(t *ledgerTicket) []*record.Record {
	if i.cfg.Registry == nil {
		return nil
	}
	return slices.DeleteFunc(i.cfg.Registry.Issuers(), func(r *record.Record) bool { return originOf(r.Chain.Certificate) == t.By })
}

// slotOrderLocked returns the order in which this issuer tries the slots of a ticket. The function maps a position n,
// from 0, to a slot number, from 1. The owner counts upwards from the first slot.
// The standbys count downwards from evenly spaced slots of the upper half, so that issuers on
// different sides of a partition assign different slots until their ranges meet.
func (i *Issuer) slotOrderLocked(t *ledgerTicket) func(n int) int {
	// With 100 slots and two standbys, the owner starts at slot 1, and the standbys start at slots 100 and 75.
	if t.Owner == i.ledger.id {
		return func(n int) int { return n + 1 }
	}
	slots := t.Slots(t.Prefixes)
	standbys := i.standbys(t)
	rank := slices.IndexFunc(standbys, func(r *record.Record) bool { return r.Chain.Delegation.Key == i.delegation.Key })
	offset := max(0, rank) * slots / (2 * max(1, len(standbys)))
	return func(n int) int { return slots - (offset+n)%slots }
}

// withStandbySeeds adds endpoints of the standbys to the owner's endpoints. The standbys take turns, and together get at most
// half of the seeds that a ticket can have.
func (i *Issuer) withStandbySeeds(t *ledgerTicket, own []netip.AddrPort) []netip.AddrPort {
	var others []netip.AddrPort
	standbys := i.standbys(t)
	for n := range record.MaxEndpoints {
		for _, r := range standbys {
			if n >= len(r.Endpoints) || len(others) >= trust.MaxEndpoints/2 {
				continue
			}
			if endpoint := r.Endpoints[n]; !slices.Contains(slices.Concat(own, others), endpoint) {
				others = append(others, endpoint)
			}
		}
	}
	return slices.Concat(own[:min(len(own), trust.MaxEndpoints-len(others))], others)
}
