package ca

import (
	"bytes"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// renewLeaf is RenewAs for a leaf. Ten thousand leaves renew 33 times a second, so it does not write the ledger: the
// new end of the lease reaches the disk with the next write.
func (i *Issuer) renewLeaf(chain trust.Chain, identity trust.IdentityKey, now time.Time) (trust.Chain, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.ledger.retired {
		return trust.Chain{}, ErrNotIssuer
	}
	return i.renewEphemeralLocked(chain, identity, now)
}

// missesRenewals reports whether a certificate of a leaf that was signed before this run can still be valid.
func (l *ledger) missesRenewals() bool {
	return time.Since(l.opened) <= EphemeralLifetime+trust.EphemeralTolerance
}

// leaves returns how many leaves of this organisation have a record that is not revoked.
func (i *Issuer) leaves() int {
	return len(i.cfg.Registry.Directory().Find(func(r *record.Record) bool { return r.Chain.Delegation.Kin(i.delegation) && !i.revoked(r.Chain) }))
}

// LeafPools returns the address pools of the tickets for leaves. Two issuers that made tickets at the same time can exceed
// the limit, which NewTicket enforces.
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

// withHomes adds the records of the preferred home gateways to the reply to a leaf, which then needs no session with the issuer.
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
