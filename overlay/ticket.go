package overlay

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// DefaultTicketTTL is how long a ticket is good for unless it says otherwise.
const DefaultTicketTTL = 24 * time.Hour

// TicketRequest says what a ticket is for.
type TicketRequest struct {
	// Site that the new gateway belongs to. Required.
	Site string
	// Gateway is its name; empty means a free one: "gw-" and the site, with
	// "-2", "-3" and so on for further ones. An existing name replaces that
	// gateway when the ticket is redeemed.
	Gateway string
	// Prefixes are what it may announce, at most 64.
	Prefixes []netip.Prefix
	// TTL is how long the ticket can be redeemed; zero means DefaultTicketTTL.
	TTL time.Duration
	// Relay lets the gateway forward packets for two others.
	Relay bool
	// For binds the ticket to one identity key, in base64; empty means the
	// first gateway that comes with it.
	For string
	// SitePrefix makes it a ticket for an organisation: Site is its name, Prefixes are its ranges,
	// and the names of its sites begin like this. Who joins with it is its first issuer. The key of
	// the authority must be here until then.
	SitePrefix string
}

// Ticket lets one gateway join. Whoever has its text may do so: it prints as
// "[redacted]" except by Text.
type Ticket struct {
	Secret
	t *trust.Ticket
}

// Text is the ticket as it is handed to the operator of the new site.
func (t Ticket) Text() string { return t.Reveal() }

// Gateway returns the name of the gateway that the ticket makes.
func (t Ticket) Gateway() string { return t.t.Gateway }

// Site returns the site of that gateway.
func (t Ticket) Site() string { return t.t.Site }

// SitePrefix is empty unless it is the ticket of an organisation; see TicketRequest.
func (t Ticket) SitePrefix() string { return t.t.SitePrefix }

// Mesh returns the name of the mesh.
func (t Ticket) Mesh() string { return t.t.Root.Genesis.Name }

// MeshID returns the ID of the mesh.
func (t Ticket) MeshID() MeshID { return t.t.Root.ID() }

// Prefixes returns what that gateway may announce.
func (t Ticket) Prefixes() []netip.Prefix { return slices.Clone(t.t.Prefixes) }

// Expiry returns when the ticket ends, by the clock of its redeemer.
func (t Ticket) Expiry() time.Time { return t.t.Expiry }

// Seeds returns where the new gateway knocks first.
func (t Ticket) Seeds() []netip.AddrPort { return slices.Clone(t.t.Seeds) }

// ParseTicket reads a ticket's text and checks every signature in it. Words
// around the ticket do not matter, nor what mail and chat programs put into it:
// line breaks and marks of a quotation. The error never repeats the text.
func ParseTicket(text string) (Ticket, error) {
	text, err := trust.TicketText(text)
	if err != nil {
		return Ticket{}, err
	}
	t, err := trust.ParseTicket(text)
	if err != nil {
		return Ticket{}, err
	}
	return Ticket{Secret{text}, t}, nil
}

// NewTicket makes a ticket from the state of a gateway that is not running;
// seeds are addresses at which it will be reached. Errors as Mesh.Ticket, and
// ErrStateInUse if it is running after all.
func NewTicket(store Store, req TicketRequest, seeds []netip.AddrPort) (_ Ticket, err error) {
	unlock, err := store.Lock()
	if err != nil {
		return Ticket{}, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	s, err := loadSelf(store, time.Now)
	if err != nil {
		return Ticket{}, err
	}
	i, err := loadIssuer(store, s.root)
	if err != nil {
		return Ticket{}, err
	}
	if i == nil {
		return Ticket{}, ErrNotIssuer
	}
	return i.ticket(req, s, seeds, s.now())
}

// ticket makes a ticket that only this gateway redeems, on disk first.
func (i *issuer) ticket(req TicketRequest, self *self, seeds []netip.AddrPort, now time.Time) (Ticket, error) {
	bound, err := boundIdentity(req.For)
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
	prefixes := slices.Clone(req.Prefixes)
	slices.SortFunc(prefixes, netip.Prefix.Compare)
	prefixes = slices.Compact(prefixes)

	i.mu.Lock()
	defer i.mu.Unlock()
	entry := &ledgerTicket{Site: req.Site, Prefixes: prefixes, Relay: req.Relay, SitePrefix: req.SitePrefix}
	if req.SitePrefix != "" {
		req.Gateway = req.Site
		_, err = delegator{i}.delegateLocked(entry, i.delegation.Key, now) // on trial
	} else {
		err = i.overlap(req.Site, prefixes, now)
	}
	if err != nil {
		return Ticket{}, err
	}
	if req.Gateway == "" {
		req.Gateway = i.ledger.freeName(req.Site, i.nameTaken)
	}
	epoch, err := hex.DecodeString(i.ledger.Epoch)
	if err != nil {
		return Ticket{}, fmt.Errorf("%s: %w", ledgerFile, ErrStateCorrupt)
	}
	t := &trust.Ticket{
		RedeemerIdentity: trust.IdentityKey(self.keys.identity.Public().(ed25519.PublicKey)),
		RedeemerLink:     trust.ExchangeKey(self.keys.link.PublicKey().Bytes()),
		LedgerEpoch:      [16]byte(epoch),
		Gateway:          req.Gateway,
		Site:             req.Site,
		Prefixes:         prefixes,
		Expiry:           now.Add(req.TTL).Truncate(time.Second),
		Root:             i.root,
		Delegation:       i.delegation,
		Seeds:            seeds[:min(len(seeds), maxEndpoints)],
		Bound:            bound,
		Epochs:           i.root.Epochs(),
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
	if err := i.ledger.save(i.store); err != nil {
		delete(i.ledger.Tickets, id)
		return Ticket{}, err
	}
	return Ticket{Secret{text}, t}, nil
}

func (i *issuer) nameTaken(name string) bool {
	return slices.ContainsFunc(i.standing(), func(r *record.Record) bool { return r.Chain.Certificate.Gateway == name })
}

// boundIdentity reads the identity key that a ticket is bound to.
func boundIdentity(text string) (trust.IdentityKey, error) {
	if text == "" {
		return trust.IdentityKey{}, nil
	}
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(b) != len(trust.IdentityKey{}) || trust.IdentityKey(b) == (trust.IdentityKey{}) {
		return trust.IdentityKey{}, errors.New("identity key: want 32 bytes in base64")
	}
	return trust.IdentityKey(b), nil
}
