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

// The ledger is not the only source of truth. A certificate that a gateway shows proves that an issuer has signed it,
// even if the ledger does not say so. Before each change, the issuer therefore derives rows from the certificates in the registry.
// For example, if generation 7 had the prefixes A and B and generation 8 has only A, then an issuer has withdrawn B.

// catchUpLocked merges the certificates and revocations that this gateway has received into the ledger. They can be
// newer than the ledger, if the ledger was restored from a backup or another issuer's rows have not arrived yet.
func (i *Issuer) catchUpLocked(now time.Time) {
	l := i.ledger
	for _, r := range i.gatewayRecords() {
		if i.learnsFrom(r.Chain) {
			l.learnRecord(r, now)
		} else if i.isOfOtherOrganisationLocked(r.Chain) {
			l.learnOrganisation(r.Chain.Delegation)
		}
	}
	i.learnRevocationsLocked(now)
	l.endReplaced(now)
}

// isOfOtherOrganisationLocked reports whether a chain belongs to another organisation, and can still be trusted.
// A replaced root CA key may have been stolen, so its chains count only if the last recovery has kept them.
func (i *Issuer) isOfOtherOrganisationLocked(chain trust.Chain) bool {
	d := chain.Delegation
	if d.Organisation == "" || d.SameOrganisation(i.delegation) {
		return false
	}
	hasOtherRootKey := d.Epoch != i.delegation.Epoch
	if hasOtherRootKey && !i.ledger.keptByRecovery(chain) {
		return false
	}
	return !i.revoked(chain)
}

// keptByRecovery reports whether the last recovery has kept a chain; see carryOver.
func (l *ledger) keptByRecovery(chain trust.Chain) bool { return bool(l.carried.rows[chainKey(chain)]) }

// learnOrganisation records the address ranges of another organisation, so that this issuer assigns no prefix in them.
func (l *ledger) learnOrganisation(d *trust.Delegation) {
	known := l.organisations.rows[d.Organisation].Ranges
	unknown := cidr.Without(d.Ranges, known)
	if len(unknown) > 0 {
		l.organisations.merge(d.Organisation, organisation{SitePrefix: d.SitePrefix, Ranges: d.Ranges})
	}
}

// Knows reports whether the ledger already accounts for the certificate of a record. Knows is also true for the
// certificates that get no row: ephemeral certificates, and those that learnsFrom rejects.
func (i *Issuer) Knows(r *record.Record) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	c := r.Chain.Certificate
	if c.Ephemeral || !i.learnsFrom(r.Chain) {
		return true
	}
	return i.ledger.members.rows[originOf(c)].has(c)
}

// Learn merges a record that catchUpLocked cannot find, because the registry does not keep the record. That happens when
// this gateway was restored from a backup, and receives a record that it published itself after the backup was made.
func (i *Issuer) Learn(r *record.Record, now time.Time) error {
	return i.update(now, func(l *ledger) error {
		if i.learnsFrom(r.Chain) {
			l.learnRecord(r, now)
		}
		return nil
	})
}

// learnRecord merges the certificate of a record. If the gateway is an issuer, learnRecord also notes under which root
// CA key the gateway issues.
func (l *ledger) learnRecord(r *record.Record, now time.Time) {
	c := r.Chain.Certificate
	l.learn(c, now)
	m := l.members.rows[originOf(c)]
	if m == nil || !r.Issues {
		return
	}
	term := termOf(r.Chain.Delegation)
	if m.Issued < term {
		l.members.merge(originOf(c), &member{Issued: term})
	}
}

// learn merges a certificate that a gateway has shown. The certificate proves that the gateway has run, and that its
// ticket was used.
func (l *ledger) learn(c *trust.Certificate, now time.Time) {
	l.countUse(c, now)
	if c.Ephemeral {
		return // An ephemeral member has a lease instead of a row.
	}
	origin := originOf(c)
	if m := l.members.rows[origin]; !m.has(c) {
		change := m.rowFor(c, now)
		change.Ran = true
		l.members.merge(origin, change)
	}
	id := hex.EncodeToString(c.Ticket[:])
	t := l.tickets.rows[id]
	seemsUnused := t != nil && t.Identity == nil
	if seemsUnused && t.plain() { // countUse has handled the other kinds of tickets.
		l.tickets.merge(id, &ledgerTicket{Identity: origin[:], Redeemed: now.UTC()})
	}
}

// has reports whether the row already records all that c proves, so that merging rowFor would add nothing.
// That includes that the member has shown c or a later certificate. m may be nil.
func (m *member) has(c *trust.Certificate) bool {
	if m == nil || !m.Ran {
		return false
	}
	rowIsOlder := m.From < c.Generation || m.Until.Before(c.NotAfter)
	if rowIsOlder || !m.Roles.knows(c) {
		return false
	}
	if m.ignoresGrantsOf(c) {
		return true
	}
	for prefix, stored := range m.Grants {
		missesWithdrawal := stored.shownBefore(c) && !slices.Contains(c.Prefixes(), prefix)
		if missesWithdrawal {
			return false
		}
	}
	for _, certified := range c.Grants {
		stored := m.Grants[certified.Prefix]
		notShownYet := stored.isShownBy(certified) && stored.Shown < c.Generation
		if notShownYet || stored.grantedAgainBy(certified) {
			return false
		}
	}
	return true
}

// ignoresGrantsOf reports whether the grants of c are obsolete: the member is a tombstone, or the row is from a later
// certificate than c.
func (m *member) ignoresGrantsOf(c *trust.Certificate) bool {
	return m.ended() || m.From > c.Generation
}

// shownBefore reports whether the prefix is granted, and the member has shown the prefix in an earlier certificate than c.
// If c lacks such a prefix, an issuer has withdrawn the prefix between the two certificates.
func (g grant) shownBefore(c *trust.Certificate) bool {
	return !g.withdrawn() && g.Shown != 0 && g.Shown < c.Generation
}

// isShownBy reports whether a certificate's grant of the prefix stands for g. A certificate from before a withdrawal does not,
// even if the prefix was granted again. Otherwise the certificate that followed the withdrawal would withdraw the new grant.
func (g grant) isShownBy(certified trust.Grant) bool {
	isOfEarlierGrant := certified.Number <= g.After && certified.Number < g.Number && g.After != 0
	return !g.withdrawn() && !isOfEarlierGrant
}

// grantedAgainBy reports whether g is withdrawn, and a certificate's grant of the prefix was made after that withdrawal.
// A withdrawal covers the grant numbers up to g.Number. If that number is unknown, the withdrawal stays in effect.
func (g grant) grantedAgainBy(certified trust.Grant) bool {
	return g.withdrawn() && g.Number != 0 && certified.Number > g.Number
}

// rowFor returns the partial row that the caller merges into m, so that m accounts for a certificate of that member.
// m is nil for a new member.
// The prefixes of c count as shown, and the prefixes that only earlier certificates had count as withdrawn.
func (m *member) rowFor(c *trust.Certificate, now time.Time) *member {
	change := &member{
		certFields: certFields{
			From:     c.Generation,
			Gateway:  c.Gateway,
			Site:     c.Site,
			Identity: key(c.Identity),
			Relay:    c.Permissions&trust.MayRelay != 0,
		},
		Generation: c.Generation,
		Until:      c.NotAfter.UTC(),
		Grants:     make(map[netip.Prefix]grant),
		Roles:      roleTableOf(c),
	}
	if m == nil {
		m = new(member)
	}
	if m.ignoresGrantsOf(c) {
		return change
	}
	for prefix, stored := range m.Grants {
		if stored.shownBefore(c) && !slices.Contains(c.Prefixes(), prefix) {
			change.Grants[prefix] = stored.asWithdrawn(now)
		}
	}
	for _, certified := range c.Grants {
		stored := m.Grants[certified.Prefix]
		if stored.grantedAgainBy(certified) {
			stored = stored.asGrantedAgain(certified.Number)
		}
		if stored.isShownBy(certified) {
			change.Grants[certified.Prefix] = grant{Turn: stored.Turn, Number: certified.Number, Shown: c.Generation}
		}
	}
	return change
}

// endReplaced makes a tombstone of each member whose successor has run and has an unexpired certificate.
//
// If partitioned issuers have given one name to two gateways, neither gateway is a successor, and both rows stay live.
// The issuers may disagree for a while about which of the two gateways has the higher generation.
func (l *ledger) endReplaced(now time.Time) {
	holders := l.holders()
	for origin, m := range l.members.rows {
		holder := l.members.rows[holders[m.Gateway]]
		if !m.live() || holder == nil {
			continue
		}
		holderIsInService := holder.Ran && now.Before(holder.Until)
		if holderIsInService && holder.succeeds(m) {
			l.members.merge(origin, &member{Replaced: l.term, Ended: now.UTC()})
		}
	}
}

// carryOver fills the new ledger after a recovery. The ledger notes the chain of each permanent gateway that the
// recovery keeps, and gets a row for each such gateway of its own organisation.
func (l *ledger) carryOver(own *trust.Delegation, kept []*record.Record) {
	for _, r := range kept {
		if r.Chain.Certificate.Ephemeral {
			continue
		}
		l.carried.merge(chainKey(r.Chain), true)
		if r.Chain.Delegation.SameOrganisation(own) {
			l.learnRecord(r, own.NotBefore)
		}
	}
}
