package ca

import (
	"cmp"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Member is a certified gateway with its keys.
type Member struct {
	meshtypes.Member

	Identity   trust.IdentityKey
	Origin     trust.IdentityKey // as in certificates
	generation uint64            // the highest known generation; orders the machines with one name
	ticket     [16]byte          // the ticket of the certificate; zero if the member has no record
}

// memberOf describes the holder of a certificate, except for ID and Issuer.
func memberOf(c *trust.Certificate) meshtypes.Member {
	roles := RolesOf(c)
	return meshtypes.Member{
		Gateway: c.Gateway, Site: c.Site, Prefixes: c.Prefixes(), NotAfter: c.NotAfter, Ephemeral: c.Ephemeral, Leaf: c.Leaf,
		Relay: roles.Relay, Exit: roles.Exit, Domains: roles.Domains,
	}
}

// WithoutKeys returns members as programs and operators see them.
func WithoutKeys(members []Member) []meshtypes.Member {
	if members == nil {
		return nil
	}
	out := make([]meshtypes.Member, len(members))
	for n, m := range members {
		out[n] = m.Member
	}
	return out
}

// Members returns the gateways of the ledger and those known only from their records. A gateway that was replaced
// is listed until its successor runs.
func (i *Issuer) Members() []Member {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.membersLocked()
}

// membersLocked is Members. It first lists the live rows, and then adds the records of this organisation.
// If a member has both, the record's fields win, but the prefixes of both are combined.
func (i *Issuer) membersLocked() []Member {
	l := i.ledger
	all := make(map[key]Member)
	holders := l.holders()
	for origin, m := range l.members.rows {
		holder := l.members.rows[holders[m.Gateway]]
		if !m.live() || holder == nil {
			continue
		}
		successorWaits := !holder.Ran && holder.succeeds(m)
		if holder == m || successorWaits {
			roles := rolesIn(i.nextRolesLocked(m))
			listed := meshtypes.Member{
				Gateway: m.Gateway, Site: m.Site, Prefixes: m.prefixes(), Issuer: m.Issued == l.term,
				Relay: roles.Relay, Exit: roles.Exit, Domains: roles.Domains,
			}
			all[origin] = Member{Member: listed, Identity: trust.IdentityKey(m.Identity), generation: m.Generation}
		}
	}
	for _, r := range i.unrevokedRecords() {
		c := r.Chain.Certificate
		if c.Ephemeral && (r.Left || !r.ValidAt(i.now())) { // An ephemeral membership ends when the member leaves or expires.
			continue
		}
		if r.Chain.Delegation.SameOrganisation(i.delegation) && !l.members.rows[originOf(c)].removed() {
			stored := all[originOf(c)]
			m := Member{Member: memberOf(c), Identity: c.Identity, generation: max(stored.generation, c.Generation), ticket: c.Ticket}
			m.Prefixes = cidr.Normalize(slices.Concat(stored.Prefixes, m.Prefixes))
			m.Issuer = r.Issues || stored.Issuer
			all[originOf(c)] = m
		}
	}
	out := make([]Member, 0, len(all))
	for origin, m := range all {
		m.ID = trust.IDOf(i.cfg.Root.ID(), m.Identity).String()
		if origin != key(m.Identity) {
			m.Origin = trust.IdentityKey(origin)
		}
		out = append(out, m)
	}
	slices.SortFunc(out, func(a, b Member) int {
		return cmp.Or(
			cmp.Compare(a.Site, b.Site),
			cmp.Compare(a.Gateway, b.Gateway),
			cmp.Compare(a.generation, b.generation),
			cmp.Compare(a.ID, b.ID),
		)
	})
	return out
}

// origin returns the key of the member's row.
func (m Member) origin() key { return key(cmp.Or(m.Origin, m.Identity)) }
