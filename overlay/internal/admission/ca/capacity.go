package ca

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Limit is the current use of one size limit.
type Limit struct {
	Name      string // stable; docs/reference/metrics.md lists the names
	Used, Max int
	what, fix string // for a limit that stops new tickets: what is counted, and what the operator can do
}

// Limits returns the use of the limits that stop new tickets.
func (i *Issuer) Limits(now time.Time) []Limit {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.limitsLocked(now)
}

// limitsLocked returns the limits that stop new tickets.
//
// The mesh accepts only trust.RevocationQuota revocations from an organisation, but an operator must always be able to
// remove a gateway. Each live member and open ticket therefore counts as one future revocation.
// Tickets stop at three quarters of the quota. The last quarter leaves room for a second revocation for each running
// gateway that rotates its keys.
func (i *Issuer) limitsLocked(now time.Time) []Limit {
	l := i.ledger
	open := l.countOpenTickets(now)
	revocations := open
	running := open
	for _, m := range l.members.rows {
		if m.live() {
			revocations++
		}
	}
	if i.cfg.Registry != nil {
		revocations += len(i.cfg.Revocations.Under(i.delegation))
		running += i.cfg.Registry.Running(i.delegation)
	}
	const ephemeral = "use ephemeral tickets for short-lived gateways"
	return []Limit{
		{
			"gateways_and_tickets", running, record.MaxPerDelegation,
			"running gateways and open tickets", "cancel tickets, or remove gateways",
		},
		{
			"members_and_revocations", revocations, trust.RevocationQuota * 3 / 4,
			"members, open tickets and revocations", "remove unused gateways, whose revocations expire after 13 months; " + ephemeral,
		},
		{"ledger_entries", l.size(), maxRows * 3 / 4, "ledger entries", ephemeral},
	}
}

// checkCapacityLocked refuses a ticket whose gateway the mesh could not take, or could not remove again.
func (i *Issuer) checkCapacityLocked(now time.Time) error {
	if !now.Before(i.delegation.NotAfter) {
		return fmt.Errorf("the issuing key of this gateway expired on %s: rotate the authority",
			i.delegation.NotAfter.UTC().Format(time.DateOnly))
	}
	for _, l := range i.limitsLocked(now) {
		if l.Used >= l.Max {
			return fmt.Errorf("this organisation has %d %s, which is the limit: %s", l.Used, l.what, l.fix)
		}
	}
	return nil
}

// Warnings returns what the operator of this issuer should attend to: limits that are used to four fifths, an issuing key
// that expires soon, tickets that run out, removals that a recovery has missed, and issuers that are out of reach.
func (i *Issuer) Warnings(now time.Time) (out []string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, l := range i.limitsLocked(now) {
		if l.Used >= l.Max*4/5 {
			out = append(out, fmt.Sprintf("%d %s, and tickets are refused at %d: %s", l.Used, l.what, l.Max, l.fix))
		}
	}
	if end := i.delegation.NotAfter; end.Sub(now) < 3*month {
		out = append(out, fmt.Sprintf("the issuing key of this gateway expires on %s: rotate the authority",
			end.UTC().Format(time.DateOnly)))
	}
	out = append(out, i.ticketWarningsLocked(now)...)
	for _, name := range i.missedRemovalsLocked() {
		out = append(out, fmt.Sprintf("gateway %s was removed under a replaced root CA key, and the recovery kept it; "+
			"fix: meshd remove %[1]s", name))
	}
	// An issuer whose last known certificate has expired keeps the ledger from being pruned; see ledger.horizon.
	var lost []string
	for _, m := range i.ledger.members.rows {
		isIssuer := m.live() && m.Issued == i.ledger.term
		if isIssuer && !m.Until.IsZero() && m.Until.Before(now) {
			lost = append(lost, m.Gateway)
		}
	}
	slices.Sort(lost)
	if len(lost) > 0 {
		out = append(out, fmt.Sprintf("no revocation expires while issuer %s is out of reach: start it, or remove it",
			strings.Join(lost, ", ")))
	}
	return out
}

// ticketWarningsLocked warns of reusable tickets that refuse joins, or soon will. A used-up ticket for permanent members
// causes no warning, because such a ticket is meant to be used up.
func (i *Issuer) ticketWarningsLocked(now time.Time) (out []string) {
	if l := i.ledger; l.leavesDamaged != nil && now.Before(l.unsavedUntil) {
		out = append(out, fmt.Sprintf("%v; until %s a new leaf can get the address of another",
			l.leavesDamaged, l.unsavedUntil.Format(time.DateTime)))
	}
	for _, s := range i.ticketsLocked() {
		t := i.ledger.tickets.rows[s.ID]
		warn := func(format string, args ...any) {
			out = append(out, fmt.Sprintf("ticket %.8s of site %s: ", s.ID, t.Site)+fmt.Sprintf(format, args...))
		}
		if i.ledger.lacksSuccessor(t, now) {
			warn("it admits no member, because its issuer was removed: make a new ticket, or cancel this one")
		}
		ownReusable := t.Owner == i.ledger.id && t.Reusable()
		usedUp := !t.Ephemeral && !t.Redeemed.IsZero()
		if !ownReusable || now.After(t.Expiry) || usedUp {
			continue
		}
		slots := t.Slots(t.Prefixes)
		// Count down from all slots, and stop as soon as enough free slots rule out the warning.
		taken := slots
		for range i.freeSlotsLocked(s.ID, t, now) {
			taken--
			if !nearlyAll(taken, slots) {
				break
			}
		}
		if nearlyAll(taken, slots) && t.Redeemed.IsZero() {
			warn("%d of %d names and addresses are taken, and joins fail when all are: make a ticket with a larger pool", taken, slots)
		}
		if t.Uses > 0 && nearlyAll(t.Joins, uint64(t.Uses)) {
			warn("%d of %d uses are spent: make a new ticket, and cancel this one when it is no longer used", t.Joins, t.Uses)
		}
		if t.Ephemeral && t.Joins > 0 && t.Expiry.Sub(now) < min(week, t.Expiry.Sub(t.Made)/5) {
			warn("it admits no member after %s: make a new ticket", t.Expiry.UTC().Format(time.DateTime))
		}
	}
	return out
}

// nearlyAll reports whether part is at least 80 % of total.
func nearlyAll[N int | uint32 | uint64](part, total N) bool { return part*5 >= total*4 }
