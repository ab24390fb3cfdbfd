package ca

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/meshdb"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// DefaultTicketTTL is core.DefaultTicketTTL.
const DefaultTicketTTL = 24 * time.Hour

// Package overlay exports and documents these errors.
var (
	ErrUnknownTicket = errors.New("unknown ticket")
	ErrTicketUsed    = errors.New("ticket was used")
)

// Ticket is a join token. Its holder passes it to enrol.Join, whose request arrives at Issuer.Redeem.
type Ticket struct {
	Text     meshtypes.Secret
	Parsed   *trust.Ticket
	Existing []Member // see overlay.Ticket.Existing
}

// NewTicketOffline is Issuer.NewTicket for the store of a gateway that is not running.
func NewTicketOffline(store meshtypes.Store, req meshtypes.TicketRequest, seeds []netip.AddrPort, seedNames ...string) (Ticket, error) {
	return offline(store, func(self *state.Identity, db *meshdb.DB, i *Issuer) (Ticket, error) {
		// Without a document, a new organisation could connect, and the first document would keep that access.
		if req.SitePrefix != "" && !db.Policies.Current().Boundary.ListsImports() {
			return Ticket{}, fmt.Errorf("%w: this organisation is open to all others until it has a document; "+
				"start the gateway, which signs the document", ErrTicketRequest)
		}
		return i.NewTicket(req, self, seeds, self.Now(), seedNames...)
	})
}

// NewTicket signs and stores a ticket of the gateway self. seeds are that gateway's endpoints, and seedNames are
// host names with a port.
//
// The ledger has only the public half of the ticket's key, so the returned text cannot be produced again.
// While the ticket is open, it reserves its name and prefixes.
func (i *Issuer) NewTicket(
	req meshtypes.TicketRequest, self *state.Identity, seeds []netip.AddrPort, now time.Time, seedNames ...string,
) (Ticket, error) {
	if i.IsRevoked(self.Certificate().Identity) {
		return Ticket{}, errRemovedIssuer
	}
	entry, err := ticketRow(req, i.delegation, i.cfg.Root.ID(), now)
	if err != nil {
		return Ticket{}, err
	}
	if len(seeds) == 0 {
		return Ticket{}, errors.New("ticket: no endpoint of this gateway is known; name one that the new site can reach")
	}
	var ticket Ticket
	err = i.update(now, func(*ledger) (err error) {
		ticket, err = i.newTicketLocked(entry, self, seeds, seedNames, now)
		return err
	})
	if err != nil {
		return Ticket{}, err
	}
	return ticket, nil
}

// newTicketLocked checks entry, a result of TicketRequest.row, against the ledger and the mesh. It then signs the ticket,
// completes entry, and adds entry to the ledger.
func (i *Issuer) newTicketLocked(
	entry *ledgerTicket, self *state.Identity, seeds []netip.AddrPort, seedNames []string, now time.Time,
) (Ticket, error) {
	var bound trust.IdentityKey // the only identity that may redeem the ticket; zero means any identity
	copy(bound[:], entry.Bound)
	entry.Owner = i.ledger.id
	entry.By = originOf(self.Certificate())
	switch {
	case i.ledger.members.rows[entry.By].removed():
		return Ticket{}, errors.New("this gateway was removed from the mesh; make the ticket at another issuer")
	case i.ledger.members.rows[key(bound)].ended():
		return Ticket{}, errRemoved
	}
	err := i.checkCapacityLocked(now)
	if err != nil {
		return Ticket{}, err
	}
	// A record has room for only record.MaxPools address pools of leaves.
	if entry.Leaf && len(cidr.Normalize(append(i.ledger.leafPools(), entry.Prefixes...))) > record.MaxPools {
		return Ticket{}, fmt.Errorf("the tickets for leaves have %d pools, which is the limit; cancel one with meshd tickets cancel",
			record.MaxPools)
	}
	if err := i.checkAndNameTicketLocked(entry, now); err != nil {
		return Ticket{}, err
	}
	epoch, err := hex.DecodeString(i.ledger.id)
	if err != nil {
		return Ticket{}, fmt.Errorf("%s: %w", fileLedger, state.ErrCorrupt)
	}
	t := &trust.Ticket{
		RedeemerIdentity: state.PublicKey(self.Keys.Identity),
		RedeemerLink:     trust.ExchangeKey(self.Keys.Link.PublicKey().Bytes()),
		LedgerEpoch:      [16]byte(epoch),
		Gateway:          entry.Gateway,
		Site:             entry.Site,
		Prefixes:         entry.Prefixes,
		Expiry:           entry.Expiry,
		Root:             i.cfg.Root,
		Delegation:       i.delegation,
		Seeds:            seeds[:min(len(seeds), trust.MaxEndpoints)],
		Bound:            bound,
		Epochs:           i.cfg.Root.Epochs(),
		SitePrefix:       entry.SitePrefix,
		Admission:        entry.Admission,
	}
	if entry.Relay {
		t.Permissions |= trust.MayRelay
	}
	t.SeedNames = seedNames[:min(len(seedNames), trust.MaxSeedNames)]
	// Requests for a ticket with standbys are encrypted to a key that is derived from the ticket's ID, and that the ticket names.
	// The ID is therefore drawn before the signing, and Sign gets the ID as its first random bytes.
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails (crypto/rand)
	if entry.hasStandbys() {
		private := requestKey(self, id)
		entry.Standby = &standbyKeys{Request: private.Bytes(), Delegation: i.delegation.Raw()}
		t.RedeemerLink = trust.ExchangeKey(private.PublicKey().Bytes())
		t.Seeds = i.withStandbySeeds(entry, seeds)
	}
	text, err := t.Sign(i.key, io.MultiReader(bytes.NewReader(id[:]), rand.Reader))
	if err != nil {
		return Ticket{}, err
	}
	entry.Key = t.Key[:]
	i.ledger.tickets.merge(hex.EncodeToString(t.ID[:]), entry)
	// Tell the operator which permanent members the site already has, and which member the new gateway will replace.
	existing := slices.DeleteFunc(i.membersLocked(), func(m Member) bool {
		isReplaced := m.Gateway == t.Gateway && !t.Reusable()
		unrelated := m.Site != t.Site && !isReplaced
		return m.Ephemeral || unrelated
	})
	return Ticket{meshtypes.NewSecret(text), t, existing}, nil
}

// checkAndNameTicketLocked refuses a ticket whose names, prefixes or roles conflict with the mesh. It sets entry.Gateway
// for the ticket of an organisation, and for a ticket without a name.
func (i *Issuer) checkAndNameTicketLocked(entry *ledgerTicket, now time.Time) error {
	if isOrganisation := entry.SitePrefix != ""; isOrganisation {
		entry.Gateway = entry.Site
		_, err := i.delegateLocked(entry, i.delegation.Key, now) // a dry run
		return err
	}
	if err := i.checkFreeLocked(entry.Site, entry.Prefixes, now); err != nil {
		return err
	}
	if entry.Gateway == "" {
		entry.Gateway = i.freeNameLocked(entry.Site, now)
	}
	if entry.Ephemeral || entry.Pooled || len(entry.Roles) > 0 {
		if err := i.checkIssuerReleases(); err != nil {
			return err
		}
	}
	return cmp.Or(i.checkAdmissionLocked(entry, now), i.checkRolesLocked(nil, entry.Roles, now))
}

// freeNameLocked returns the first of gw-SITE, gw-SITE-2, gw-SITE-3 and so on that is in no ledger entry or record.
func (i *Issuer) freeNameLocked(site string, now time.Time) string {
	name := "gw-" + site
	holders := i.ledger.holders()
	taken := peers.Names(i.unrevokedRecords())
	for _, t := range i.ledger.openTickets(now) {
		taken = append(taken, t.Gateway)
	}
	for n := 2; holders[name] != (key{}) || slices.Contains(taken, name); n++ {
		name = fmt.Sprintf("gw-%s-%d", site, n)
	}
	return name
}

// Tickets returns the open, expired and used tickets of this issuer, sorted by expiry.
// The result also has the reusable and the ephemeral tickets of the other issuers.
func (i *Issuer) Tickets() []meshtypes.TicketStatus {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ticketsLocked()
}

// OtherTickets returns the open tickets that Tickets leaves out.
func (i *Issuer) OtherTickets() []meshtypes.TicketStatus {
	i.mu.Lock()
	defer i.mu.Unlock()
	l := i.ledger
	return i.describeLocked(l.listTickets(func(t *ledgerTicket) bool {
		forOnePermanentMember := !t.Reusable() && !t.Ephemeral
		return t.Owner != l.id && forOnePermanentMember && l.open(t, i.now())
	}))
}

func (i *Issuer) ticketsLocked() []meshtypes.TicketStatus {
	return i.describeLocked(i.ledger.listTickets(func(t *ledgerTicket) bool {
		return t.Owner == i.ledger.id || t.Reusable() || t.Ephemeral
	}))
}

// listTickets returns the tickets that match and are not invalidated, sorted by expiry.
func (l *ledger) listTickets(match func(*ledgerTicket) bool) []meshtypes.TicketStatus {
	out := []meshtypes.TicketStatus{}
	for id, t := range l.tickets.rows {
		if match(t) && !l.invalidated(t) {
			out = append(out, t.status(id))
		}
	}
	slices.SortFunc(out, func(a, b meshtypes.TicketStatus) int {
		return cmp.Or(a.Expiry.Compare(b.Expiry), cmp.Compare(a.ID, b.ID))
	})
	return out
}

// invalidated reports whether a ticket was cancelled, or whether the gateway that has redeemed the ticket was removed.
func (l *ledger) invalidated(t *ledgerTicket) bool {
	if t.Cancelled {
		return true
	}
	return t.Identity != nil && l.members.rows[key(t.Identity)].removed()
}

func (t *ledgerTicket) status(id string) meshtypes.TicketStatus {
	roles := rolesIn(t.Roles)
	return meshtypes.TicketStatus{
		ID: id, Gateway: t.Gateway, Site: t.Site, Prefixes: slices.Clone(t.Prefixes), Expiry: t.Expiry, Used: t.Redeemed,
		Uses: t.Uses, Ephemeral: t.Ephemeral, Pooled: t.Pooled, Leaf: t.Leaf, Joins: t.Joins,
		SitePrefix: t.SitePrefix, Relay: t.Relay, Exit: roles.Exit, Domains: roles.Domains,
	}
}

// CancelOwnTickets invalidates the tickets that this issuer has made and that have uses left. The tickets of other issuers stay.
func (i *Issuer) CancelOwnTickets() error {
	return i.update(i.now(), func(l *ledger) error {
		for _, t := range l.listTickets(func(t *ledgerTicket) bool { return t.Owner == l.id && t.Redeemed.IsZero() }) {
			l.cancel(t.ID)
		}
		return nil
	})
}

// CancelTicket invalidates the one ticket whose ID begins with id, whichever issuer made it.
func (i *Issuer) CancelTicket(id string) (t meshtypes.TicketStatus, _ error) {
	err := i.update(i.now(), func(l *ledger) error {
		all := l.listTickets(func(*ledgerTicket) bool { return true })
		matches := slices.DeleteFunc(all, func(t meshtypes.TicketStatus) bool { return id == "" || !strings.HasPrefix(t.ID, id) })
		if len(matches) == 0 {
			return fmt.Errorf("%w %q: it is mistyped, was cancelled already, or expired long ago", ErrUnknownTicket, id)
		}
		if len(matches) > 1 {
			return fmt.Errorf("%w: %d tickets have an ID that begins with %q", ErrUnknownTicket, len(matches), id)
		}
		t = i.describeLocked(matches)[0]
		switch {
		case t.Used.IsZero() || t.Ephemeral: // The ticket has uses left, or its cancellation revokes its ephemeral members.
		case t.Uses != 0:
			return fmt.Errorf("%w: it made %d gateways of site %s", ErrTicketUsed, t.Joins, t.Site)
		default:
			return fmt.Errorf("%w: it made gateway %s", ErrTicketUsed, t.Gateway)
		}
		l.cancel(t.ID)
		return nil
	})
	return t, err
}

// describeLocked completes the status of some tickets, in place. A reusable, ephemeral or pooled ticket gets the number
// of its members. A ticket of another issuer gets the name of that issuer, and whether the issuer was removed or replaced.
func (i *Issuer) describeLocked(tickets []meshtypes.TicketStatus) []meshtypes.TicketStatus {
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
