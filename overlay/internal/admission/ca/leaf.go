package ca

import (
	"bytes"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// renewLeaf is RenewAs for a leaf. Ten thousand leaves renew 33 times a second, which is too often to save the ledger.
//
// A renewal therefore extends the lease only in memory, and the new end reaches the disk with the next write of fileLeaves.
// After a crash, the issuer must still not give the address of a renewed leaf to another member. So once a minute,
// renewLeaf saves ledger.leafHorizon, a time that no certificate of that minute outlasts.
// A restarted issuer keeps the leases of all leaves until that time.
func (i *Issuer) renewLeaf(chain trust.Chain, identity trust.IdentityKey, now time.Time) (trust.Chain, error) {
	until := now.Add(EphemeralLifetime + trust.EphemeralTolerance)
	i.mu.Lock()
	covered := !i.ledger.leafHorizon.Before(until)
	i.mu.Unlock()
	if !covered {
		err := i.update(now, func(l *ledger) error {
			l.leafHorizon = latest(l.leafHorizon, until.Add(time.Minute).UTC())
			*l.version++
			return nil
		})
		if err != nil {
			return trust.Chain{}, err
		}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.ledger.retired {
		return trust.Chain{}, ErrNotIssuer
	}
	return i.renewEphemeralLocked(chain, identity, now)
}

// withLeasedLeaf adds the leaf with a name to members, if the leaf has a lease but no record. That is the case if the leaf has
// stopped, or if this issuer has just started.
func (i *Issuer) withLeasedLeaf(members []Member, name string) []Member {
	for _, s := range i.ledger.findLeases(leaseKey{gateway: name}) {
		t := i.ledger.tickets.rows[s.Ticket]
		identity := trust.IdentityKey(s.Identity)
		hasTicket := t != nil && !t.Cancelled
		isLiveLeaf := s.Leaf && hasTicket && !i.ledger.members.rows[s.Identity].ended()
		if isLiveLeaf && !slices.ContainsFunc(members, func(m Member) bool { return m.Identity == identity }) {
			leaf := meshtypes.Member{
				Gateway: name, Site: t.Site, ID: trust.IDOf(i.cfg.Root.ID(), identity).String(),
				NotAfter: latest(s.Until, i.ledger.unsavedUntil), Ephemeral: true, Leaf: true,
			}
			members = append(members, Member{Member: leaf, Identity: identity})
		}
	}
	return members
}

// leafCount returns how many leaves of this organisation have a record that is not revoked.
func (i *Issuer) leafCount() int {
	return len(i.cfg.Registry.Directory().Find(func(r *record.Record) bool {
		return r.Chain.Delegation.SameOrganisation(i.delegation) && !i.revoked(r.Chain)
	}))
}

// LeafPools returns the address pools of the tickets for leaves, at most record.MaxPools. NewTicket enforces that limit,
// but two issuers that made tickets at the same time can exceed it.
func (i *Issuer) LeafPools() []netip.Prefix {
	i.mu.Lock()
	defer i.mu.Unlock()
	pools := i.ledger.leafPools()
	return pools[:min(len(pools), record.MaxPools)]
}

func (l *ledger) leafPools() (pools []netip.Prefix) {
	for _, t := range l.tickets.rows {
		if t.Leaf && t.Pooled && !t.Cancelled {
			pools = append(pools, t.Prefixes...)
		}
	}
	return cidr.Normalize(pools)
}

// withHomes adds the records of a leaf's preferred home gateways to the reply to that leaf.
// A home gateway is a gateway that serves the leaf. With those records, the leaf needs no session with the issuer.
func (i *Issuer) withHomes(reply trust.EnrolReply, chain trust.Chain) trust.EnrolReply {
	if !chain.Certificate.Leaf || i.cfg.Registry == nil {
		return reply
	}
	homes := i.cfg.Registry.HomesFor(chain)
	for _, r := range homes[:min(len(homes), record.MaxHomes)] {
		if !slices.ContainsFunc(reply.Records, func(raw []byte) bool { return bytes.Equal(raw, r.Raw) }) {
			reply.Records = append(reply.Records, r.Raw)
		}
	}
	return reply
}
