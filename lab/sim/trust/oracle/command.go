package oracle

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// In this file, ok says that the command reported success. A command that did not may have had its effect.

// TicketMade records a ticket.
func (o *Oracle) TicketMade(at, number int, req TicketRequest, expiry time.Time) {
	o.tickets[number] = &ticket{TicketRequest: req, number: number, issuer: o.member(at), expiry: expiry}
}

// Cancelled records the cancellation of a ticket.
func (o *Oracle) Cancelled(at, number int, ok bool) {
	t, f := o.tickets[number], o.newLedgerFact()
	t.cancelled = append(t.cancelled, f)
	if ok {
		o.member(at).learn(f)
	}
}

// Rotates records that a gateway begins to rotate its keys, which cancels the tickets that it has made.
func (o *Oracle) Rotates(machine int) {
	o.member(machine).rotatedIn = o.member(machine).epoch
	for _, number := range slices.Sorted(maps.Keys(o.tickets)) {
		if o.tickets[number].issuer.machine == machine {
			o.Cancelled(machine, number, false)
		}
	}
}

// Rotated records that a rotation has succeeded. The new keys show only at the next start.
func (o *Oracle) Rotated(machine int) { o.member(machine).rotations++ }

// Joined records that the issuer at has certified a machine, and checks that the ticket allowed it.
func (o *Oracle) Joined(now time.Time, machine, at, number int, id Identity) {
	issuer, t := o.member(at), o.tickets[number]
	known := o.reachable(issuer)
	o.checkTicket(now, issuer, t, known, id)
	for _, p := range id.Prefixes {
		o.checkFree(now, issuer, known, id.Name, p)
	}
	m := o.add(machine, id)
	m.ticket, t.uses = t, append(t.uses, m.joined)
	issuer.learn(m.joined)
	issuer.learn(m.certificate)
	for _, c := range m.claims {
		issuer.learn(c.granted)
	}
	m.met[issuer] = now
	for _, old := range o.members {
		if old != m && old.name == m.name && !old.ephemeral() && !known.has(old.certificate) {
			m.rivals = append(m.rivals, old)
		}
	}
	if m.epoch = o.epochIn(known); m.epoch < len(o.recoveries) {
		m.excluded = NotRecovered
	}
}

func (o *Oracle) checkTicket(now time.Time, issuer *member, t *ticket, known knowledge, id Identity) {
	o.Checked[TicketUse]++
	limit, used := max(t.Uses, 1), 0
	for _, f := range t.uses {
		if known.has(f) {
			used++
		}
	}
	switch {
	case used >= limit:
		o.fail(TicketUse, "%v accepted t%d for the %d. time, and it allows %d", issuer, t.number, len(t.uses)+1, limit)
	case known.hasAny(t.cancelled):
		o.fail(TicketUse, "%v accepted t%d, which was cancelled", issuer, t.number)
	case issuer.view != nil && now.Add(issuer.view.Clock).After(t.expiry.Add(time.Minute)):
		o.fail(TicketUse, "%v accepted t%d, which has expired", issuer, t.number)
	case id.Site != t.Site || slices.ContainsFunc(id.Prefixes, func(p netip.Prefix) bool {
		return !slices.Contains(t.Prefixes, p) && (!p.IsSingleIP() || !t.Pool.Contains(p.Addr()))
	}):
		o.fail(TicketUse, "t%d gave %v of site %s", t.number, id.Prefixes, id.Site)
	case len(t.uses) >= limit || len(t.cancelled) > 0:
		o.Excluded[UseUnknown]++
	}
}

// checkFree checks that an issuer may grant a prefix to the gateway with a name.
func (o *Oracle) checkFree(now time.Time, issuer *member, known knowledge, name string, p netip.Prefix) {
	o.Checked[Ownership]++
	if o.partner.has(p) && issuer.view != nil && o.seesPartner(issuer) && known.has(o.partner.delegated) && o.partner.recoveries == len(o.recoveries) {
		o.fail(Range, "%v granted %v to %s, although the range is delegated", issuer, p, name)
	}
	for _, m := range o.members {
		if m.name == name && !m.ephemeral() || !o.inGoodStanding(now, m, known) {
			continue
		}
		for _, c := range m.claims {
			switch {
			case c.prefix != p || len(c.released) > 0 || c.doubtful:
			case known.has(c.granted):
				o.fail(Ownership, "%v granted %v to %s, but %v holds it", issuer, p, name, m)
			default:
				o.Excluded[GrantUnknown]++
			}
		}
	}
}

// named returns the members with the name of a machine, which is what commands refer to.
func (o *Oracle) named(machine int) []*member {
	name := o.member(machine).name
	return slices.DeleteFunc(slices.Clone(o.members), func(m *member) bool { return m.name != name })
}

// Widened records a further grant.
func (o *Oracle) Widened(now time.Time, at, of int, p netip.Prefix, ok bool) {
	issuer, members := o.member(at), o.named(of)
	known := o.reachable(issuer)
	if ok {
		o.checkFree(now, issuer, known, members[0].name, p)
	}
	for _, m := range members {
		c := &claim{prefix: p, granted: o.newLedgerFact()}
		// The order of this grant and a release that the issuer has missed is open.
		ordered := !slices.ContainsFunc(m.claims, func(old *claim) bool { return old.prefix == p && !known.hasAny(old.released) })
		if ok && ordered && m == members[len(members)-1] && known.has(m.joined) {
			issuer.learn(c.granted)
		}
		m.claims = append(m.claims, c)
		o.doubt(c, o.missedRecovery(issuer))
	}
}

// Narrowed records the release of a grant.
func (o *Oracle) Narrowed(at, of int, p netip.Prefix, ok bool) {
	issuer, members := o.member(at), o.named(of)
	known := o.reachable(issuer)
	for _, m := range members {
		for _, c := range m.claims {
			if c.prefix != p {
				continue
			}
			f := o.newLedgerFact()
			c.released = append(c.released, f)
			o.doubt(c, o.missedRecovery(issuer))
			if ok && m == members[len(members)-1] && known.has(c.granted) {
				issuer.learn(f)
			}
		}
	}
}

// Removed records the removal of a name. ids are the gateways that the command has listed.
func (o *Oracle) Removed(now time.Time, at, of int, ids []string, ok bool) {
	issuer, target := o.member(at), o.member(of)
	known := o.reachable(issuer)
	for _, m := range o.members {
		listed := slices.ContainsFunc(m.ids, func(id string) bool { return slices.Contains(ids, id) })
		if ok && !listed && m == target && issuer.memory.has(m.joined) && o.inGoodStanding(now, m, known) && m.ran != 0 && issuer.memory.has(m.ran) {
			o.fail(Removal, "%v reported the removal of %s, without %v", issuer, m.name, m)
		}
		if listed || !ok && m.name == target.name {
			o.remove(now, issuer, m, ok)
		}
	}
}

// Left records that a member has asked for its own removal. at is the issuer, if only one can have answered.
func (o *Oracle) Left(now time.Time, machine int, ok bool) {
	m := o.member(machine)
	var issuers []*member
	for _, other := range o.members {
		if other != m && m.view != nil && other.view != nil && other.view.Issuer && other.view.Part == m.view.Part {
			issuers = append(issuers, other)
		}
	}
	if ok && len(issuers) == 1 && len(m.removals) == 0 && !m.ephemeral() {
		o.remove(now, issuers[0], m, true)
	} else {
		o.remove(now, nil, m, false) // Observe finds the gateways that know it
	}
}

func (o *Oracle) remove(now time.Time, at, m *member, ok bool) {
	r := removal{fact: o.newFact(), at: now, by: at}
	if at != nil && o.missedRecovery(at) { // it signs under a root CA key that was replaced
		r.undoneIn = o.epochIn(at.memory) + 1
	}
	if m.removals = append(m.removals, r); ok {
		at.learn(r.fact)
	}
}

// Recovered records a recovery that has taken effect. r is its plan, with the members that it left behind.
func (o *Oracle) Recovered(now time.Time, at int, r Recovery, without []int, stolen bool) {
	root, f := o.member(at), o.newFact()
	known := o.reachable(root)
	o.recoveries = append(o.recoveries, recovery{f, now, stolen, root, without})
	root.epoch, root.stolenCA = len(o.recoveries), false
	root.learn(f)
	for _, t := range o.tickets {
		t.cancelled = append(t.cancelled, f)
	}
	for _, m := range o.members {
		id := m.ids[len(m.ids)-1]
		kept := slices.Contains(r.Kept, id)
		switch {
		case m == root:
		case slices.ContainsFunc(without, func(n int) bool { return o.member(n).name == m.name }):
			o.remove(now, root, m, root.view.Peers[id] != "")
		case m.ephemeral():
			m.exclude(EphemeralEnd)
		case !kept && root.view.Peers[id] == up && root.view.sound() && o.inGoodStanding(now, m, known):
			o.fail(Renewal, "the recovery at %v dropped %v", root, m)
		case !kept:
			m.exclude(NotRecovered)
		case stolen && slices.Contains(r.Behind, m.name):
			m.exclude(StolenOffline)
		}
		for i, gone := range m.removals {
			if kept && gone.by != nil && gone.undoneIn == 0 && !root.memory.has(gone.fact) {
				m.removals[i].undoneIn = root.epoch
			}
		}
		if kept && !slices.Contains(r.Behind, m.name) {
			m.epoch = root.epoch
		}
		for _, c := range m.claims { // the new ledger begins with the certificates that the root knows
			delivered := m.own.has(c.granted) && (len(c.released) == 0 || m.own.hasAny(c.released))
			o.doubt(c, !delivered || !root.memory.has(c.shownIn))
		}
	}
}

// missedRecovery reports whether an issuer has missed a recovery, so that its changes need not last.
func (o *Oracle) missedRecovery(issuer *member) bool {
	return o.epochIn(issuer.memory) < len(o.recoveries)
}

func (o *Oracle) doubt(c *claim, undone bool) {
	if undone && !c.doubtful {
		c.doubtful = true
		o.Excluded[GrantUndone]++
	}
}

// epochIn returns the number of the last recovery that is known.
func (o *Oracle) epochIn(known knowledge) (epoch int) {
	for i, r := range o.recoveries {
		if known.has(r.fact) {
			epoch = i + 1
		}
	}
	return epoch
}

func (m *member) exclude(why Exclusion) {
	if m.excluded == "" {
		m.excluded = why
	}
}
