package ca

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/state"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Member is a certified gateway. overlay.Member documents the fields that it shares.
type Member struct {
	Gateway, Site, ID string
	Prefixes          []netip.Prefix
	Relay, Issuer     bool
	NotAfter          time.Time

	Identity   trust.IdentityKey
	Origin     trust.IdentityKey // as in certificates
	generation uint64
}

// Members returns the gateways of the ledger and those known only from their records: the ledger may be from a
// backup, and a gateway that was replaced runs until its successor starts.
func (i *Issuer) Members() []Member {
	i.mu.Lock()
	defer i.mu.Unlock()
	all := make(map[trust.IdentityKey]Member)
	for name, g := range i.ledger.Gateways {
		var identity trust.IdentityKey
		copy(identity[:], g.Identity)
		all[identity] = Member{Gateway: name, Site: g.Site, Prefixes: slices.Clone(g.Prefixes), Relay: g.Relay, generation: g.Generation, Origin: g.Origin, Issuer: g.Issuer}
	}
	for _, r := range i.unrevokedRecords() {
		if c := r.Chain.Certificate; r.Chain.Delegation.Kin(i.delegation) {
			stored := all[c.Identity]
			if i.renewsLocked(r.Chain) {
				stored.generation = max(stored.generation, c.Generation)
			}
			all[c.Identity] = Member{
				Gateway: c.Gateway, Site: c.Site, Prefixes: cidr.Normalize(slices.Concat(stored.Prefixes, c.Prefixes())),
				Relay: c.Permissions&trust.MayRelay != 0, NotAfter: c.NotAfter, Issuer: r.Issues || stored.Issuer, Origin: c.Origin, generation: stored.generation,
			}
		}
	}
	out := make([]Member, 0, len(all))
	for identity, m := range all {
		m.Identity, m.ID = identity, trust.IDOf(i.cfg.Root.ID(), identity).String()
		out = append(out, m)
	}
	slices.SortFunc(out, func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.Site, b.Site), cmp.Compare(a.Gateway, b.Gateway), cmp.Compare(a.generation, b.generation))
	})
	return out
}

// RevokedMembers returns the revoked gateways that are still in the ledger, with the latest expiry of their certificates.
func (i *Issuer) RevokedMembers() (out []Member) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for name, g := range i.ledger.Gateways {
		m := Member{Gateway: name, NotAfter: g.Until}
		if copy(m.Identity[:], g.Identity); i.IsRevoked(m.Identity) || i.IsRevoked(g.Origin) {
			out = append(out, m)
		}
	}
	return out
}

// SignRevocation revokes all certificates of an identity. notAfter is the latest expiry that the caller knows of.
func (i *Issuer) SignRevocation(identity trust.IdentityKey, notAfter, now time.Time) ([]byte, error) {
	return trust.Revocation{
		Kind: trust.RevokeIdentity, Target: identity[:], Delegation: i.delegation,
		// The gateway may hold a newer certificate than it has shown, signed while the clock here was ahead.
		KeepUntil: state.Latest(notAfter, now.Add(CertificateLifetime)).Add(Backdate + trust.Tolerance).Truncate(time.Second),
		Number:    uint64(max(1, now.Unix())), // increases even if the ledger is lost
	}.Sign(i.cfg.Root.ID(), i.key)
}

// Release frees the names and prefixes of revoked members, and cancels tickets.
func (i *Issuer) Release(members []Member, tickets []TicketStatus) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ledger.update(i.cfg.Store, func(l *ledger) {
		for _, t := range tickets {
			delete(l.Tickets, t.ID)
		}
		for _, m := range members {
			if g := l.Gateways[m.Gateway]; g.is(m.Identity) {
				m.generation = max(m.generation, g.Generation)
				delete(l.Gateways, m.Gateway)
			}
			delete(l.Promised, trust.IDOf(i.cfg.Root.ID(), m.Identity).String())
			l.Removed[m.Gateway] = max(l.Removed[m.Gateway], m.generation)
			maps.DeleteFunc(l.Tickets, func(_ string, t *ledgerTicket) bool { return t.Gateway == m.Gateway })
		}
	})
}
