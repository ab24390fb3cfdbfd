package oracle

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// Pending returns a promise that the last views do not keep yet; nil if the mesh has converged.
func (o *Oracle) Pending(now time.Time) *Violation {
	for _, m := range o.running() {
		group := o.group(m, talk)
		known := knowledgeOf(group)
		if text := cmp.Or(o.acceptsRemoved(m, known), o.ignoresTombstone(m, group)); text != "" && m.view.clockRight() {
			return &Violation{Removal, text}
		}
		if text := cmp.Or(o.listsEphemeral(now, m), o.storesTooMuch(now, m)); text != "" {
			return &Violation{Bounded, text}
		}
		if why := o.unserved(now, m); why != "" {
			if m.ephemeral() {
				m.exclude(EphemeralEnd)
			}
			continue
		}
		if text := o.notServed(now, m, known); text != "" {
			return &Violation{Renewal, fmt.Sprintf("%s; warnings of %v: %q", text, m, m.view.Warnings)}
		}
		if text := o.misrouted(now, m, group, known); text != "" {
			return &Violation{Ownership, text}
		}
		if text := o.misroutesPartner(m); text != "" {
			return &Violation{Range, text}
		}
		if text := o.wrongSigners(now, m, known); text != "" {
			return &Violation{Signers, text}
		}
		if text := o.staleACL(now, m); text != "" {
			return &Violation{ACL, text}
		}
	}
	return nil
}

// Fail makes a result of Pending the violation: the mesh has had enough time.
func (o *Oracle) Fail(v *Violation) { o.fail(v.Invariant, "%s", v.Text) }

// acceptsRemoved describes a gateway that m accepts although its removal is known.
func (o *Oracle) acceptsRemoved(m *member, known knowledge) string {
	for _, gone := range o.members {
		if gone == m || !gone.refusedIn(known) {
			continue
		}
		if text := accepts(m, gone); text != "" {
			return text
		}
	}
	return ""
}

func accepts(m, gone *member) string {
	for _, id := range gone.ids {
		if m.view.accepts(id) {
			return fmt.Sprintf("%v has the removed %v as %s", m, gone, m.view.Peers[id])
		}
	}
	return ""
}

// ignoresTombstone describes a gateway that m accepts although a former issuer can hand over its tombstone.
func (o *Oracle) ignoresTombstone(m *member, group []*member) string {
	for _, gone := range o.members {
		if gone != m && slices.ContainsFunc(gone.removals, func(r removal) bool { return o.heir(gone, r, group) != nil }) {
			if text := accepts(m, gone); text != "" {
				return text
			}
		}
	}
	return ""
}

// heir returns the issuer in a group that must fetch a removal which a recovery has missed; nil if there is none.
func (o *Oracle) heir(gone *member, r removal, group []*member) *member {
	if r.undoneIn == 0 || r.fetched || r.by.view == nil || !slices.Contains(group, r.by) || !r.by.disk.has(r.fact) || !r.by.view.sound() {
		return nil
	}
	for _, missed := range o.recoveries[r.undoneIn-1:] {
		if missed.stolen || missed.by == gone || slices.Contains(missed.without, r.by.machine) {
			return nil
		}
	}
	for _, i := range group {
		if i.view.Issuer && i.view.sound() && i.epoch == len(o.recoveries) && o.epochIn(i.memory) == i.epoch && (i == r.by || talk(i, r.by)) {
			return i
		}
	}
	return nil
}

// handOver records the removals that issuers of a new root CA have fetched.
func (o *Oracle) handOver() {
	for _, gone := range o.members {
		for n, r := range gone.removals {
			if r.undoneIn == 0 {
				continue
			}
			if i := o.heir(gone, r, o.group(r.by, talk)); i != nil {
				gone.removals[n].fetched = true
				o.remove(r.at, i, gone, true)
			}
		}
	}
}

func (o *Oracle) listsEphemeral(now time.Time, m *member) string {
	for _, e := range o.members {
		if e.ephemeral() && e.view == nil && now.Sub(e.seen) > ephemeralGone &&
			m.view.Peers[e.ids[0]] != "" && now.Add(m.view.Clock).Sub(e.notAfter) > ephemeralGone {
			return fmt.Sprintf("%v still lists the ephemeral %v as %s", m, e, m.view.Peers[e.ids[0]])
		}
	}
	return ""
}

// exclusion says why nothing is promised to a member, whatever the state of the network.
func (o *Oracle) exclusion(now time.Time, m *member, known knowledge) Exclusion {
	switch {
	case m.excluded != "":
		return m.excluded
	case m.stolenCA:
		return StolenBackup
	case m.ephemeral() && len(m.ticket.cancelled) > 0:
		return EphemeralEnd
	case !m.notAfter.IsZero() && now.Sub(m.notAfter) > grace:
		return AwayTooLong
	case m.notAfter.Sub(now) > future && (!m.issuer || m.epoch < len(o.recoveries)):
		return FromTheFuture
	case slices.ContainsFunc(m.rivals, func(r *member) bool { return !r.removedIn(known) }):
		return NameTwice
	}
	return ""
}

func (o *Oracle) inGoodStanding(now time.Time, m *member, known knowledge) bool {
	return len(m.removals) == 0 && o.exclusion(now, m, known) == ""
}

// unserved says why the mesh owes a running member nothing at present.
func (o *Oracle) unserved(now time.Time, m *member) Exclusion {
	known := o.connected(m)
	if len(m.removals) > 0 {
		return replaced
	}
	if why := o.exclusion(now, m, known); why != "" {
		return why
	}
	if !m.view.sound() || slices.ContainsFunc(o.running(), func(i *member) bool {
		return i.view.Issuer && i.view.Part == m.view.Part && !i.view.clockRight()
	}) {
		return Faulty
	}
	if len(o.issuersOf(now, m)) == 0 {
		return NoIssuer
	}
	return ""
}

// issuersOf returns the working issuers that a member can find through gateways that have met.
func (o *Oracle) issuersOf(now time.Time, m *member) []*member {
	group := o.group(m, func(a, b *member) bool {
		return b.view.sound() && o.inGoodStanding(now, b, b.memory) && (a.dials(now, b) || b.dials(now, a))
	})
	known := knowledgeOf(group)
	return slices.DeleteFunc(group, func(i *member) bool {
		superseded := o.epochIn(i.memory) < o.epochIn(known)
		return !i.view.Issuer || superseded || m.ephemeral() && !i.memory.has(m.joined)
	})
}

// notServed describes what a member in good standing lacks.
func (o *Oracle) notServed(now time.Time, m *member, known knowledge) string {
	if left := m.notAfter.Sub(now); left < 0 || left < fresh && !m.ephemeral() {
		return fmt.Sprintf("%v is not renewed: its certificate ends in %.1f days", m, left.Hours()/24)
	}
	if m.leaf() { // it has sessions only with its home gateways
		if len(o.group(m, talk)) == 1 {
			return fmt.Sprintf("the leaf %v has no home gateway", m)
		}
		return ""
	}
	issuers := o.issuersOf(now, m)
	for _, other := range o.running() {
		if other == m || other.leaf() || o.unserved(now, other) != "" || !slices.Contains(o.issuersOf(now, other), issuers[0]) {
			continue
		}
		if state := other.view.Peers[m.view.ID]; state != up {
			return fmt.Sprintf("%v has %v as %q", other, m, state)
		}
		for _, c := range m.claims {
			if got := other.view.Routes[c.prefix]; got == "" && o.owns(m, c, known) {
				return fmt.Sprintf("%v has no route to %v of %v", other, c.prefix, m)
			}
		}
	}
	return ""
}

// owns reports whether a claim is the only one on its prefix that can still count.
func (o *Oracle) owns(m *member, c *claim, known knowledge) bool {
	if len(c.released) > 0 || c.doubtful || !known.has(c.granted) || o.partner.has(c.prefix) {
		return false
	}
	for _, other := range o.members {
		if other.name == m.name || other.removedIn(known) || other.ephemeral() && other.view == nil {
			continue
		}
		for _, rival := range other.claims {
			if rival.prefix == c.prefix && (rival.doubtful || !known.hasAny(rival.released) || !other.own.hasAny(rival.released) || !known.has(rival.shownIn)) {
				return false
			}
		}
	}
	return true
}

// misrouted describes a route of m that leads to a gateway that does not own the prefix.
func (o *Oracle) misrouted(now time.Time, m *member, group []*member, known knowledge) string {
	for _, p := range slices.SortedFunc(maps.Keys(m.view.Routes), netip.Prefix.Compare) {
		if o.partner.has(p) {
			continue
		}
		name := m.view.Routes[p]
		if !slices.ContainsFunc(o.members, func(owner *member) bool { return owner.name == name && o.mayHold(now, owner, p, group, known) }) {
			return fmt.Sprintf("%v routes %v to %s, which has released it or never had it", m, p, name)
		}
		for _, other := range group {
			theirs := other.view.Routes[p]
			if theirs != "" && theirs != name && name != m.name && theirs != other.name && o.unserved(now, other) == "" {
				return fmt.Sprintf("%v routes %v to %s, and %v to %s", m, p, name, other, theirs)
			}
		}
	}
	return ""
}

// mayHold reports whether a member can still have a prefix in its certificate. A release takes effect when the
// member fetches its next one.
func (o *Oracle) mayHold(now time.Time, m *member, p netip.Prefix, group []*member, known knowledge) bool {
	delivered := slices.Contains(group, m) && o.unserved(now, m) == ""
	return slices.ContainsFunc(m.claims, func(c *claim) bool { return c.prefix == p && (c.doubtful || !delivered || !known.hasAny(c.released)) })
}

// count counts the checks and exclusions of a mesh that has converged.
func (o *Oracle) count(now time.Time) {
	for _, m := range o.running() {
		if m.view.sound() {
			o.Checked[Bounded]++
		}
		if o.keepsLeases(now, m) && slices.ContainsFunc(o.members, (*member).ephemeral) {
			o.Excluded[LeaseKept]++
		}
		switch why := o.unserved(now, m); why {
		case "":
			o.Checked[Renewal]++
			o.Checked[Signers] += len(m.view.Signers)
			o.Checked[Ownership] += len(m.view.Routes)
		case replaced:
		default:
			o.Excluded[why]++
		}
		for _, gone := range o.running() {
			switch {
			case gone == m || len(gone.removals) == 0 || len(m.removals) > 0 || gone.view.Part != m.view.Part:
			case !m.view.accepts(gone.view.ID) && gone.removedIn(o.connected(m)):
				o.Checked[Removal]++
			case !m.view.accepts(gone.view.ID):
			case gone.removedIn(o.connected(m)) && !gone.refusedIn(o.connected(m)):
				o.Excluded[RemovalUndone]++
			case now.Sub(gone.removals[0].at) > revocationLasts && gone.removedIn(o.heard):
				o.Excluded[RemovalExpired]++
			default:
				o.Excluded[RemovalUnknown]++
			}
		}
	}
}

// InGoodStanding reports whether the mesh owes a machine its membership.
func (o *Oracle) InGoodStanding(now time.Time, machine int) bool {
	m := o.member(machine)
	return o.inGoodStanding(now, m, o.connected(m))
}
