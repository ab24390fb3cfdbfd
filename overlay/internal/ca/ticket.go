package ca

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/state"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// DefaultTicketTTL is overlay.DefaultTicketTTL.
const DefaultTicketTTL = 24 * time.Hour

// Package overlay exports and documents these errors.
var (
	ErrUnknownTicket = errors.New("unknown ticket")
	ErrTicketUsed    = errors.New("ticket was used")
)

// TicketRequest is overlay.TicketRequest.
type TicketRequest struct {
	Site       string
	Gateway    string
	Prefixes   []netip.Prefix
	TTL        time.Duration
	Relay      bool
	For        string
	SitePrefix string
}

// Ticket is a join token. Its holder passes it to enrol.Join, whose request arrives at Issuer.Redeem.
type Ticket struct {
	Text   Secret
	Parsed *trust.Ticket
}

// TicketStatus is overlay.TicketStatus. Its JSON form is part of ledger and snapshot.
type TicketStatus struct {
	ID       string         `json:"id"`
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Expiry   time.Time      `json:"expiry"`
	Used     time.Time      `json:"used,omitzero"`
}

// NewTicketOffline is Issuer.NewTicket for the store of a gateway that is not running.
func NewTicketOffline(store state.Store, req TicketRequest, seeds []netip.AddrPort) (Ticket, error) {
	return offline(store, func(self *state.Identity, i *Issuer) (Ticket, error) {
		return i.NewTicket(req, self, seeds, self.Now())
	})
}

// NewTicket signs and stores a ticket that only the gateway self can redeem. seeds are that gateway's endpoints.
func (i *Issuer) NewTicket(req TicketRequest, self *state.Identity, seeds []netip.AddrPort, now time.Time) (Ticket, error) {
	bound, err := ParsePublicKey(req.For)
	if err != nil {
		return Ticket{}, err
	}
	if req.TTL == 0 {
		req.TTL = DefaultTicketTTL
	}
	if req.TTL < 0 {
		return Ticket{}, fmt.Errorf("ticket lifetime %v: want more than zero", req.TTL)
	}
	if len(seeds) == 0 {
		return Ticket{}, errors.New("ticket: no endpoint of this gateway is known; name one that the new site can reach")
	}
	prefixes := cidr.Sorted(req.Prefixes)

	i.mu.Lock()
	defer i.mu.Unlock()
	entry := &ledgerTicket{Site: req.Site, Prefixes: prefixes, Relay: req.Relay, SitePrefix: req.SitePrefix}
	if req.SitePrefix != "" {
		req.Gateway = req.Site
		_, err = i.delegateLocked(entry, i.delegation.Key, now) // a dry run
	} else {
		err = i.checkFreeLocked(req.Site, prefixes, now)
	}
	if err != nil {
		return Ticket{}, err
	}
	if req.Gateway == "" {
		req.Gateway = i.freeNameLocked(req.Site)
	}
	epoch, err := hex.DecodeString(i.ledger.Epoch)
	if err != nil {
		return Ticket{}, fmt.Errorf("%s: %w", fileLedger, state.ErrCorrupt)
	}
	t := &trust.Ticket{
		RedeemerIdentity: state.PublicKey(self.Keys.Identity),
		RedeemerLink:     trust.ExchangeKey(self.Keys.Link.PublicKey().Bytes()),
		LedgerEpoch:      [16]byte(epoch),
		Gateway:          req.Gateway,
		Site:             req.Site,
		Prefixes:         prefixes,
		Expiry:           now.Add(req.TTL).Truncate(time.Second),
		Root:             i.cfg.Root,
		Delegation:       i.delegation,
		Seeds:            seeds[:min(len(seeds), trust.MaxEndpoints)],
		Bound:            bound,
		Epochs:           i.cfg.Root.Epochs(),
		SitePrefix:       req.SitePrefix,
	}
	if req.Relay {
		t.Permissions |= trust.MayRelay
	}
	text, err := t.Sign(i.key, rand.Reader)
	if err != nil {
		return Ticket{}, err
	}
	entry.Gateway, entry.Key, entry.Expiry = t.Gateway, t.Key[:], t.Expiry
	if bound != (trust.IdentityKey{}) {
		entry.Bound = bound[:]
	}
	id := hex.EncodeToString(t.ID[:])
	i.ledger.prune(now)
	i.ledger.Tickets[id] = entry
	if err := i.ledger.save(i.cfg.Store); err != nil {
		delete(i.ledger.Tickets, id)
		return Ticket{}, err
	}
	return Ticket{Secret(text), t}, nil
}

// freeNameLocked returns the first of gw-SITE, gw-SITE-2, gw-SITE-3 and so on that is in no ledger entry or record.
func (i *Issuer) freeNameLocked(site string) string {
	name, records := "gw-"+site, peers.Names(i.unrevokedRecords())
	for n := 2; i.ledger.hasName(name) || slices.Contains(records, name); n++ {
		name = fmt.Sprintf("gw-%s-%d", site, n)
	}
	return name
}

// Tickets returns the open, expired and used tickets of this issuer, sorted by expiry.
func (i *Issuer) Tickets() []TicketStatus {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ticketsLocked()
}

func (i *Issuer) ticketsLocked() []TicketStatus {
	out := make([]TicketStatus, 0, len(i.ledger.Tickets))
	for id, t := range i.ledger.Tickets {
		var raw [16]byte
		_, _ = hex.Decode(raw[:], []byte(id[:min(len(id), 2*len(raw))])) // a damaged ID matches no certificate
		_, used := i.usedBy(t, raw)
		out = append(out, TicketStatus{ID: id, Gateway: t.Gateway, Site: t.Site, Prefixes: slices.Clone(t.Prefixes), Expiry: t.Expiry, Used: used})
	}
	slices.SortFunc(out, func(a, b TicketStatus) int { return cmp.Or(a.Expiry.Compare(b.Expiry), cmp.Compare(a.ID, b.ID)) })
	return out
}

// CancelTicket invalidates the one ticket whose ID begins with id.
func (i *Issuer) CancelTicket(id string) (TicketStatus, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	matches := slices.DeleteFunc(i.ticketsLocked(), func(t TicketStatus) bool { return id == "" || !strings.HasPrefix(t.ID, id) })
	switch {
	case len(matches) != 1:
		return TicketStatus{}, fmt.Errorf("%w: %d tickets have an ID that begins with %q", ErrUnknownTicket, len(matches), id)
	case !matches[0].Used.IsZero():
		return matches[0], fmt.Errorf("%w: it made gateway %s", ErrTicketUsed, matches[0].Gateway)
	}
	return matches[0], i.ledger.update(i.cfg.Store, func(l *ledger) { delete(l.Tickets, matches[0].ID) })
}
