package ca

import (
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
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
	Use      uint64       `json:"use"`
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
		chain, err = i.signEphemeralLocked(next, 0, now)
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
	if c.Use == 0 {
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

// freeSlotLocked returns the first free name and address of a ticket. Names are reused as early as possible, because
// a reused name supersedes the record that gateways of release 0.2.0 would keep for two more hours.
func (i *Issuer) freeSlotLocked(id string, t *ledgerTicket, now time.Time) (lease, error) {
	switch registry := i.cfg.Registry; {
	case registry == nil: // Without a registry, the numbers of leaves and gateways are unknown.
	case t.Leaf && registry.Directory().Len() >= record.MaxLeaves && i.leafCount() >= record.MaxLeaves:
		return lease{}, fmt.Errorf("the organisation has %d leaves, which is the limit", record.MaxLeaves)
	case t.Ephemeral && !t.Leaf && registry.Running(i.delegation) >= record.MaxPerDelegation*3/4:
		return lease{}, fmt.Errorf("the organisation has %d gateways, and keeps the remaining places for permanent ones",
			record.MaxPerDelegation*3/4)
	}
	if err := i.checkCapacityLocked(now); err != nil && !t.Ephemeral {
		return lease{}, err
	}
	if slot, ok := i.ledger.preferUnrevoked(i.freeSlotsLocked(id, t, now)); ok {
		return slot, nil
	}
	advice := "that of an ephemeral member is free a quarter of an hour after it has stopped"
	if i.keepsLeases.Load() {
		advice = "another issuer does not answer, and that of a killed member is free only when that issuer is back or removed"
	}
	switch {
	case t.Pooled:
		return lease{}, fmt.Errorf("no address of %v is free, of %d; %s", t.Prefixes[0], t.Slots(t.Prefixes), advice)
	case t.Reusable():
		return lease{}, fmt.Errorf("no name from %s-1 to %s-%d is free; %s", t.Gateway, t.Gateway, t.Slots(t.Prefixes), advice)
	}
	return lease{}, fmt.Errorf("the name %s is not free; %s", t.Gateway, advice)
}

// preferUnrevoked returns the first slot whose name no removed member had, or else the first slot. Local rules, host
// firewalls and older gateways may still trust the address of a removed member.
func (l *ledger) preferUnrevoked(slots iter.Seq[lease]) (first lease, ok bool) {
	revoked := l.removedGateways()
	for slot := range slots {
		if !revoked[slot.Gateway] {
			return slot, true
		}
		if !ok {
			first = slot
			ok = true
		}
	}
	return first, ok
}

// freeSlotsLocked yields the slots of a ticket whose name and address are in no lease, member, valid record or other
// open ticket. A ticket for one permanent gateway may take the name and address of a member, which it then replaces.
// id is empty for a ticket that is not stored yet.
func (i *Issuer) freeSlotsLocked(id string, t *ledgerTicket, now time.Time) iter.Seq[lease] {
	l := i.ledger
	takenNames := make(map[string]bool)
	takenAddresses := make(map[netip.Prefix]bool)
	var takenNetworks []netip.Prefix // the prefixes of more than one address that overlap the pool
	replaces := !t.Reusable() && !t.Ephemeral
	blocksSlot := func(gateway string) bool { return !replaces || gateway != t.Gateway }
	markTaken := func(name string, prefixes ...netip.Prefix) {
		if !blocksSlot(name) {
			return
		}
		takenNames[name] = true
		for _, p := range prefixes {
			if p.IsSingleIP() {
				takenAddresses[p] = true
			} else if t.Pooled && p.Overlaps(t.Prefixes[0]) {
				takenNetworks = append(takenNetworks, p)
			}
		}
	}
	for _, s := range l.leases {
		markTaken(s.Gateway, s.Address)
	}
	for _, m := range l.members.rows {
		if m.live() {
			markTaken(m.Gateway, m.prefixes()...)
		}
	}
	for _, r := range i.unrevoked(i.gatewayRecords()) {
		if c := r.Chain.Certificate; r.ValidAt(now) {
			markTaken(c.Gateway, c.Prefixes()...)
		}
	}
	for _, other := range l.openTickets(now) {
		if other.ID != id && other.Uses == 0 && !other.Pooled {
			markTaken(other.Gateway, other.Prefixes...)
		}
	}
	slotAt := i.slotOrderLocked(t)
	return func(yield func(lease) bool) {
		slots := t.Slots(t.Prefixes)
		// For a ticket for leaves, the search resumes at the first slot that the last search found free.
		start := l.leaves.cursor[id]
		cursorSaved := false
		for offset := range slots {
			position := (start + offset) % slots
			name, prefixes := t.Slot(slotAt(position), t.Gateway, t.Prefixes)
			slot := lease{Gateway: name}
			if t.Pooled {
				slot.Address = prefixes[0]
			}
			taken := takenNames[name] || takenAddresses[slot.Address] || slices.ContainsFunc(takenNetworks, slot.Address.Overlaps)
			// There can be thousands of leaves, so they are looked up for each slot instead of being marked above.
			if taken || slices.ContainsFunc(i.leavesInLocked(slot, now), blocksSlot) {
				continue
			}
			if t.Leaf && id != "" && !cursorSaved {
				l.leaves.cursor[id] = position
				cursorSaved = true
			}
			if !yield(slot) {
				return
			}
		}
	}
}

// leavesInLocked returns the names of the leaves that have the name or address of a slot, by a record or by fileLeaves.
func (i *Issuer) leavesInLocked(slot lease, now time.Time) (names []string) {
	for _, k := range slot.keys() {
		for _, s := range i.ledger.leaves.index[k] {
			names = append(names, s.Gateway)
		}
	}
	if i.cfg.Registry == nil {
		return names
	}
	for _, r := range i.unrevoked(i.cfg.Registry.Directory().Leaves(slot.Gateway, slot.Address.Addr().String())) {
		c := r.Chain.Certificate
		onlySiteMatches := c.Gateway != slot.Gateway && c.Site == slot.Gateway
		if r.ValidAt(now) && !onlySiteMatches {
			names = append(names, c.Gateway)
		}
	}
	return names
}

// signEphemeralLocked signs an ephemeral certificate. Its generation is higher than above, and than that of any record with
// the same name. The ledger stores nothing of earlier holders of the name, so the generation is also at least the Unix time.
// A later holder thus supersedes all earlier holders.
func (i *Issuer) signEphemeralLocked(req certifyRequest, above uint64, now time.Time) (trust.Chain, error) {
	for _, r := range i.recordsWith(req.gateway) {
		if c := r.Chain.Certificate; c.Gateway == req.gateway && i.sharesLedger(r.Chain.Delegation) {
			above = max(above, c.Generation)
		}
	}
	return i.signLocked(req, max(above+1, uint64(max(0, now.Unix()))), now)
}

// renewEphemeralLocked is RenewAs for an ephemeral certificate, whose terms never change.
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

// describeLocked completes the status of some tickets, in place. A reusable, ephemeral or pooled ticket gets the number
// of its members. A ticket of another issuer gets the name of that issuer, and whether the issuer was removed or replaced.
func (i *Issuer) describeLocked(tickets []TicketStatus) []TicketStatus {
	members := make(map[string]int)
	now := i.now()
	for _, r := range i.unrevokedRecords() {
		if c := r.Chain.Certificate; c.Use != 0 && !r.Left && r.ValidAt(now) {
			members[hex.EncodeToString(c.Ticket[:])]++
		}
	}
	for n, t := range tickets {
		tickets[n].Members = members[t.ID]
		row := i.ledger.tickets.rows[t.ID]
		if issuer := i.ledger.members.rows[row.By]; issuer != nil && row.Owner != i.ledger.id {
			tickets[n].Issuer = issuer.Gateway
			tickets[n].Orphaned = issuer.ended()
		}
	}
	return tickets
}

// ticketsInUseLocked returns the IDs of the tickets of which a lease or a record has a certificate that has not expired.
func (i *Issuer) ticketsInUseLocked(now time.Time) map[string]bool {
	all := slices.Collect(i.ledger.allLeases())
	for _, r := range i.records() {
		all = append(all, leaseOf(r.Chain.Certificate))
	}
	inUse := make(map[string]bool)
	for _, s := range all {
		inUse[s.Ticket] = inUse[s.Ticket] || !now.After(s.Until)
	}
	return inUse
}

// inheritedAddressLocked returns the pool address of the gateway that a ticket replaces, if the ticket grants that address.
// The new machine takes over the address. Otherwise the result is the zero prefix.
func (i *Issuer) inheritedAddressLocked(t *ledgerTicket) netip.Prefix {
	for _, r := range i.records() {
		if c := r.Chain.Certificate; c.Gateway == t.Gateway && slices.Contains(t.Prefixes, c.Address) {
			return c.Address
		}
	}
	return netip.Prefix{}
}
