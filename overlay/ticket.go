package overlay

import (
	"cmp"
	"encoding/hex"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// DefaultTicketTTL is the lifetime of a ticket whose request sets none: 24 hours.
const DefaultTicketTTL = ca.DefaultTicketTTL

// UnlimitedUses as TicketRequest.Uses admits any number of gateways until the ticket expires.
const UnlimitedUses = trust.UnlimitedUses

// TicketRequest says what a ticket is for.
type TicketRequest struct {
	// Site is the site of the new gateway. Required.
	Site string
	// Gateway is its name; empty means a free one: "gw-" and the site, then with "-2", "-3" and so on. A name in
	// use replaces that gateway when the ticket is redeemed.
	Gateway string
	// Prefixes are what it may announce, at most 64.
	Prefixes []netip.Prefix
	// TTL is how long the ticket can be redeemed; zero means DefaultTicketTTL.
	TTL time.Duration
	// Relay permits the gateway to forward packets between two others.
	Relay bool
	// For binds the ticket to one identity key, in base64; empty means the first gateway that presents it.
	For string
	// SitePrefix makes it a ticket for an organisation: Site is its name, Prefixes are its ranges, and its site
	// names begin with SitePrefix. The gateway that joins with it is the organisation's first issuer. The root CA
	// key must stay on this gateway until then.
	SitePrefix string
}

// Ticket is a join token, for one use unless Uses says otherwise. Its text is all that a machine needs to join, so it prints as "[redacted]"
// except through Text.
type Ticket struct {
	Secret
	t *trust.Ticket
}

// Text returns the ticket for the operator of the new site.
func (t Ticket) Text() string { return t.Reveal() }

// ID returns what Issuer.Tickets lists and Issuer.Cancel takes. It is not secret.
func (t Ticket) ID() string { return hex.EncodeToString(t.t.ID[:]) }

// Uses returns how many gateways can join with the ticket in all, or UnlimitedUses.
func (t Ticket) Uses() int { return cmp.Or(t.t.Uses, 1) }

// Ephemeral reports whether its gateways are ephemeral members; see TicketRequest.
func (t Ticket) Ephemeral() bool { return t.t.Ephemeral }

// Pool returns the prefix of which each gateway is granted one address; the zero value if there is none.
func (t Ticket) Pool() netip.Prefix {
	if !t.t.Pooled {
		return netip.Prefix{}
	}
	return t.t.Prefixes[0]
}

// Gateway returns the name of the new gateway, or how the names begin if the ticket is reusable.
func (t Ticket) Gateway() string { return t.t.Gateway }

// Site returns the site of that gateway.
func (t Ticket) Site() string { return t.t.Site }

// SitePrefix is empty unless it is the ticket of an organisation; see TicketRequest.
func (t Ticket) SitePrefix() string { return t.t.SitePrefix }

// Mesh returns the name of the mesh.
func (t Ticket) Mesh() string { return t.t.Root.Genesis.Name }

// MeshID returns the ID of the mesh.
func (t Ticket) MeshID() MeshID { return t.t.Root.ID() }

// Prefixes returns what the new gateway may announce, or the pool.
func (t Ticket) Prefixes() []netip.Prefix { return slices.Clone(t.t.Prefixes) }

// Expiry returns when the ticket expires, by the clock of its issuer.
func (t Ticket) Expiry() time.Time { return t.t.Expiry }

// Seeds returns the endpoints that the new gateway contacts first.
func (t Ticket) Seeds() []netip.AddrPort { return slices.Clone(t.t.Seeds) }

// ParseTicket reads a ticket's text and verifies every signature in it. It ignores words around the ticket, and the
// line breaks and quotation marks that mail and chat programs insert. The error never repeats the text.
func ParseTicket(text string) (Ticket, error) {
	text, err := trust.TicketText(text)
	if err != nil {
		return Ticket{}, err
	}
	t, err := trust.ParseTicket(text)
	if err != nil {
		return Ticket{}, err
	}
	return Ticket{Secret{ca.Secret(text)}, t}, nil
}

// Ticket makes a ticket for a new gateway; only this gateway can redeem it. It returns ErrNotIssuer without an issuing
// key, and an *OverlapError if another site holds one of the prefixes. With PortMappingAuto, a call in the first
// seconds after Open waits until it is known whether the router forwards the port.
func (m *Mesh) Ticket(req TicketRequest) (Ticket, error) {
	t, err := m.membership.NewTicket(ca.TicketRequest(req))
	return Ticket{Secret{t.Text}, t.Parsed}, publicError(err)
}

// NewTicket makes a ticket from the state of a gateway that is not running; seeds are the endpoints that it will
// have. Errors are those of Mesh.Ticket, and ErrStateInUse if the gateway is running.
func NewTicket(store Store, req TicketRequest, seeds []netip.AddrPort) (Ticket, error) {
	t, err := ca.NewTicketOffline(store, ca.TicketRequest(req), seeds)
	return Ticket{Secret{t.Text}, t.Parsed}, publicError(err)
}
