package ca

import (
	"encoding/hex"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// catchUpLocked merges the certificates and revocations that this gateway knows. They are newer than a ledger that
// was restored from a backup, or that has not been replicated yet.
func (i *Issuer) catchUpLocked(now time.Time) {
	l := i.ledger
	for _, r := range i.gatewayRecords() {
		switch d := r.Chain.Delegation; {
		case i.learnsFrom(r.Chain):
			l.learnRecord(r, now)
		case d.Organisation == "" || d.Kin(i.delegation): // not of another organisation
		case d.Epoch != i.delegation.Epoch && !bool(l.carried.rows[chainKey(r.Chain)]): // the last recovery has not kept the chain
		case !i.revoked(r.Chain):
			if len(cidr.Without(d.Ranges, l.organisations.rows[d.Organisation].Ranges)) > 0 {
				l.organisations.put(d.Organisation, organisation{d.SitePrefix, d.Ranges})
			}
		}
	}
	i.learnRevocationsLocked(now)
	l.endReplaced(now)
}

// Knows reports whether the ledger has the certificate of a record, or needs nothing of it.
func (i *Issuer) Knows(r *record.Record) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	c := r.Chain.Certificate
	return c.Ephemeral || !i.learnsFrom(r.Chain) || i.ledger.members.rows[originOf(c)].has(c)
}

// Learn merges a record that the registry does not keep: one of this gateway from after its backup was made.
func (i *Issuer) Learn(r *record.Record, now time.Time) error {
	return i.update(now, func(l *ledger) error {
		if i.learnsFrom(r.Chain) {
			l.learnRecord(r, now)
		}
		return nil
	})
}

func (l *ledger) learnRecord(r *record.Record, now time.Time) {
	c := r.Chain.Certificate
	l.learn(c, now)
	m := l.members.rows[originOf(c)]
	term := termOf(r.Chain.Delegation)
	if r.Issues && m != nil && m.Issued < term {
		l.members.put(originOf(c), &member{Issued: term})
	}
}

// learn merges a certificate that its holder has shown.
func (l *ledger) learn(c *trust.Certificate, now time.Time) {
	l.countUse(c, now)
	if c.Ephemeral {
		return
	}
	origin := originOf(c)
	if m := l.members.rows[origin]; !m.has(c) {
		news := m.differences(c, now)
		news.Ran = true
		l.members.put(origin, news)
	}
	id := hex.EncodeToString(c.Ticket[:])
	if t := l.tickets.rows[id]; t != nil && t.Identity == nil && t.plain() {
		l.tickets.put(id, &ledgerTicket{Identity: origin[:], Redeemed: now.UTC()})
	}
}

// has reports whether a member is known to have shown c or a later certificate.
func (m *member) has(c *trust.Certificate) bool {
	if m == nil || !m.Ran {
		return false
	}
	rowIsOlder := m.From < c.Generation || m.Until.Before(c.NotAfter)
	if rowIsOlder || !m.Roles.knows(c) {
		return false
	}
	if m.ended() || m.From > c.Generation {
		return true
	}
	for p, g := range m.Grants {
		shownEarlier := g.Shown != 0 && g.Shown < c.Generation
		if !g.withdrawn() && shownEarlier && !slices.Contains(c.Prefixes(), p) {
			return false
		}
	}
	return !slices.ContainsFunc(c.Grants, func(g trust.Grant) bool {
		had := m.Grants[g.Prefix]
		notShownYet := !had.withdrawn() && had.Shown < c.Generation
		return had.grantedAgainBy(g) || notShownYet
	})
}

// grantedAgainBy reports whether a certificate's grant was made after a withdrawal.
func (g grant) grantedAgainBy(later trust.Grant) bool {
	return g.withdrawn() && g.Number != 0 && later.Number > g.Number
}

// differences returns the row that, joined with m, accounts for a certificate of that member. m may be nil.
func (m *member) differences(c *trust.Certificate, now time.Time) *member {
	out := &member{
		terms:      terms{c.Generation, c.Gateway, c.Site, key(c.Identity), c.Permissions&trust.MayRelay != 0},
		Generation: c.Generation, Until: c.NotAfter.UTC(), Grants: make(map[netip.Prefix]grant), Roles: roleTableOf(c),
	}
	if m == nil {
		m = new(member)
	}
	if m.ended() || m.From > c.Generation {
		return out
	}
	for p, g := range m.Grants {
		if !g.withdrawn() && g.Shown != 0 && g.Shown < c.Generation { // unless c has it, an issuer has withdrawn it since
			out.Grants[p] = grant{Turn: g.Turn + 1, Number: g.Number, At: now.UTC()}
		}
	}
	for _, g := range c.Grants {
		had := m.Grants[g.Prefix]
		if had.grantedAgainBy(g) {
			had.Turn++
		}
		if !had.withdrawn() {
			out.Grants[g.Prefix] = grant{Turn: had.Turn, Number: g.Number, Shown: c.Generation}
		}
	}
	return out
}

// endReplaced makes a tombstone of each member whose successor has run. Two gateways that got one name from
// partitioned issuers both stay: issuers may disagree for a while about which one is ahead.
func (l *ledger) endReplaced(now time.Time) {
	holders := l.holders()
	for origin, m := range l.members.rows {
		holder := l.members.rows[holders[m.Gateway]]
		if !m.live() || holder == nil {
			continue
		}
		isSuccessor := holder.Generation-m.Generation > successorLead/2
		if holder.Ran && isSuccessor && now.Before(holder.Until) {
			l.members.put(origin, &member{Replaced: l.term, Ended: now.UTC()})
		}
	}
}

// carryOver fills a new ledger with the members that a recovery keeps.
func (l *ledger) carryOver(own *trust.Delegation, kept []*record.Record) {
	for _, r := range kept {
		if r.Chain.Certificate.Ephemeral {
			continue
		}
		l.carried.put(chainKey(r.Chain), true)
		if r.Chain.Delegation.Kin(own) {
			l.learnRecord(r, own.NotBefore)
		}
	}
}
