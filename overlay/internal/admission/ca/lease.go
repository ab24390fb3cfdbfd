package ca

import (
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// EphemeralLifetime is the lifetime of an ephemeral certificate. A member that was killed keeps its name and address
// for at most this time plus trust.EphemeralTolerance. All issuers may be down for half of this time plus the tolerance.
const EphemeralLifetime = 10 * time.Minute

// lease is a name and address that a reusable, ephemeral or pooled ticket gave to an identity. Leases are not
// replicated. An ephemeral member has a lease and no row. A permanent member has a lease until the member has run.
type lease struct {
	Ticket   string       `json:"ticket"`
	Identity key          `json:"identity"`
	Use      uint64       `json:"use"` // which use of the ticket has admitted the identity, from 1
	Gateway  string       `json:"gateway"`
	Address  netip.Prefix `json:"address,omitzero"`
	Until    time.Time    `json:"until"`          // peers accept the member's certificates until this time
	Left     bool         `json:"left,omitempty"` // the member's last record says that the member has left
	Leaf     bool         `json:"leaf,omitempty"` // see renewLeaf
}

func leaseOf(c *trust.Certificate) lease {
	return lease{
		Ticket: hex.EncodeToString(c.Ticket[:]), Identity: key(c.Identity), Use: c.Use, Gateway: c.Gateway, Address: c.Address,
		Until: c.AcceptedUntil().UTC(), Leaf: c.Leaf,
	}
}

// putLease records the lease of a certificate that was just signed. The lease replaces an earlier lease with the same
// name and identity, and keeps the later end of the two.
func (l *ledger) putLease(c *trust.Certificate) {
	next := leaseOf(c)
	l.leases = slices.DeleteFunc(l.leases, func(old lease) bool {
		same := old.Identity == next.Identity && old.Gateway == next.Gateway
		if same {
			next.Until = latest(next.Until, old.Until)
		}
		return same
	})
	l.leases = append(l.leases, next)
	*l.version++
}

// admitLocked redeems a reusable, ephemeral or pooled ticket, after decideLocked has verified the request.
// It certifies the identity for a free slot, records the lease, and counts the use. An identity that still has a lease
// from this ticket is repeating its request, and gets the same slot without spending another use.
func (i *Issuer) admitLocked(id string, t *ledgerTicket, req *trust.EnrolRequest, now time.Time) trust.EnrolReply {
	l := i.ledger
	var slot lease
	var err error
	own := l.findLeases(leaseKey{identity: key(req.Identity)})
	retry := slices.IndexFunc(own, func(s *lease) bool { return s.Ticket == id && !now.After(s.Until) })
	switch m := l.members.rows[key(req.Identity)]; {
	case m.ended() || i.IsRevoked(req.Identity):
		return refuse(errRemoved.Error())
	case retry >= 0:
		slot = *own[retry]
	case m != nil:
		return refuse("these keys belong to the member " + m.Gateway + "; join with an empty state directory")
	case now.After(t.Expiry):
		return expired(t, now)
	case !t.Allows(t.Joins + 1):
		return trust.EnrolReply{Status: trust.EnrolUsed, Reason: fmt.Sprintf("%d of %d uses are spent", t.Joins, max(t.Uses, 1))}
	default:
		if slot, err = i.freeSlotLocked(id, t, now); err != nil {
			return trust.EnrolReply{Status: trust.EnrolExhausted, Reason: err.Error()}
		}
		slot.Use = t.Joins + 1
	}
	next := certifyRequest{
		gateway: slot.Gateway, site: t.Site, prefixes: t.Prefixes, identity: req.Identity, relay: t.Relay, ticket: req.TicketID,
		ephemeral: t.Ephemeral, leaf: t.Leaf, use: slot.Use, address: slot.Address,
	}
	if t.Pooled {
		next.prefixes = []netip.Prefix{slot.Address}
	}
	if err := i.checkFreeLocked(t.Site, next.prefixes, now); err != nil {
		return refuse(err.Error())
	}
	var chain trust.Chain
	if t.Ephemeral {
		const noEarlierGeneration = 0
		chain, err = i.signEphemeralLocked(next, noEarlierGeneration, now)
	} else {
		chain, err = i.certifyLocked(next, now)
	}
	if err != nil {
		return refuse(err.Error())
	}
	l.putLease(chain.Certificate)
	l.countUse(chain.Certificate, now)
	return i.withHomes(i.grantReply(chain.Certificate.Raw()), chain)
}

// countUse raises the join count of a certificate's ticket to the certificate's use number. The last use marks the ticket as redeemed.
func (l *ledger) countUse(c *trust.Certificate, now time.Time) {
	if c.Use == 0 { // The certificate is from a plain ticket, or from no ticket.
		return
	}
	id := hex.EncodeToString(c.Ticket[:])
	if t := l.tickets.rows[id]; t != nil && t.Joins < c.Use {
		used := &ledgerTicket{Joins: c.Use}
		if !t.Allows(c.Use + 1) {
			used.Redeemed = now.UTC()
		}
		l.tickets.merge(id, used)
	}
}

// signEphemeralLocked signs an ephemeral certificate that supersedes all earlier certificates with the same name.
// Its generation is higher than the argument above, and higher than the generation of any record with the name.
// The ledger stores nothing of earlier holders of the name, so the generation is also at least the Unix time.
func (i *Issuer) signEphemeralLocked(req certifyRequest, above uint64, now time.Time) (trust.Chain, error) {
	for _, r := range i.recordsWith(req.gateway) {
		if c := r.Chain.Certificate; c.Gateway == req.gateway && i.sharesLedger(r.Chain.Delegation) {
			above = max(above, c.Generation)
		}
	}
	return i.signLocked(req, max(above+1, uint64(max(0, now.Unix()))), now)
}

// renewEphemeralLocked is RenewAs for an ephemeral certificate. The name, key and grants of such a certificate never change.
// Any issuer of the organisation renews it, as long as the certificate is accepted, its ticket is not cancelled, and no
// other gateway has its name or address.
func (i *Issuer) renewEphemeralLocked(chain trust.Chain, identity trust.IdentityKey, now time.Time) (trust.Chain, error) {
	l := i.ledger
	c := chain.Certificate
	t := l.tickets.rows[hex.EncodeToString(c.Ticket[:])]
	leases := append(l.findLeases(leaseKey{gateway: c.Gateway}), l.findLeases(leaseKey{address: c.Address})...)
	heldByOther := func(s *lease) bool { return s.Identity != key(c.Identity) && !now.After(s.Until) }
	_, nameIsPermanent := l.holders()[c.Gateway]
	hasTicket := t != nil && !t.Cancelled && t.Ephemeral
	switch {
	case identity != c.Identity:
		return trust.Chain{}, errors.New("an ephemeral member does not rotate its keys; join again")
	case now.After(c.AcceptedUntil()):
		return trust.Chain{}, trust.ErrEphemeralExpired
	case !hasTicket || !i.sharesLedger(chain.Delegation):
		return trust.Chain{}, errors.New("the ticket of this ephemeral member was cancelled, or is not known here")
	case l.members.rows[key(identity)].ended() || i.revoked(chain):
		return trust.Chain{}, errRemoved
	case nameIsPermanent || slices.ContainsFunc(leases, heldByOther):
		return trust.Chain{}, fmt.Errorf("the name or address of %s went to another gateway", c.Gateway)
	}
	next, err := i.signEphemeralLocked(certifyRequest{
		gateway: c.Gateway, site: c.Site, prefixes: c.Prefixes(), identity: identity, relay: t.Relay, ticket: c.Ticket,
		ephemeral: true, leaf: c.Leaf, use: c.Use, address: c.Address,
	}, c.Generation, now)
	// Only the owner of the ticket and the issuer that admitted the member keep a lease.
	admittedHere := slices.ContainsFunc(leases, func(s *lease) bool { return s.Identity == key(c.Identity) })
	keepsLease := t.Owner == l.id || admittedHere
	if err != nil || !keepsLease {
		return next, err
	}
	// The lease of a leaf is extended in place, without a new version of the ledger; see renewLeaf.
	if n := slices.IndexFunc(leases, func(s *lease) bool { return s.Leaf && s.Identity == key(c.Identity) }); n >= 0 {
		leases[n].Until = latest(leases[n].Until, next.Certificate.AcceptedUntil().UTC())
		leases[n].Left = false
	} else {
		l.putLease(next.Certificate)
	}
	return next, nil
}

// ExpireLeases frees the names and addresses that no valid certificate has. synced says that this gateway has the
// records of all other issuers. If synced is false, ExpireLeases frees only the leases of members that have left,
// because another issuer may have renewed the other members.
func (i *Issuer) ExpireLeases(now time.Time, synced bool) error {
	i.keepsLeases.Store(!synced)
	i.mu.Lock()
	none := len(i.ledger.leases)+len(i.ledger.leaves.all) == 0
	i.mu.Unlock()
	if none {
		return nil
	}
	return i.update(now, func(l *ledger) error {
		valid := make(map[key]*record.Record)
		for _, r := range i.records() {
			if r.ValidAt(now) {
				valid[key(r.Chain.Certificate.Identity)] = r
			}
		}
		// expire returns the leases that are still needed, with their field Left updated from the records.
		expire := func(leases []lease) (kept []lease, changed bool) {
			for _, s := range leases {
				r := valid[s.Identity]
				m := l.members.rows[s.Identity]
				if r != nil && (!synced || s.Left) {
					s.Left = r.Left
				}
				expired := r == nil && now.After(s.Until)
				mayBeRenewedElsewhere := !synced && !s.Left
				mayHaveUnsavedRenewal := s.Leaf && !now.After(l.unsavedUntil)
				over := expired && !mayBeRenewedElsewhere && !mayHaveUnsavedRenewal
				awaitsFirstRun := m != nil && m.live() && !m.Ran
				supersededByRow := m != nil && !awaitsFirstRun // The member has run, or has a tombstone.
				if !over && !supersededByRow {
					kept = append(kept, s)
				}
			}
			changed = !slices.Equal(kept, leases)
			if changed {
				clear(l.leaves.cursor)
				*l.version++
			}
			return kept, changed
		}
		l.leases, _ = expire(l.leases)
		if kept, changed := expire(l.leaves.all); changed {
			l.leaves = newLeafLeases(kept)
		}
		return nil
	})
}
