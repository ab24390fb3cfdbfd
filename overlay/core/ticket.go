package core

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// DefaultTicketTTL is the lifetime of a ticket whose request sets none.
const DefaultTicketTTL = ca.DefaultTicketTTL

// UnlimitedUses as TicketRequest.Uses admits any number of gateways until the ticket expires.
const UnlimitedUses = trust.UnlimitedUses

// ErrTicketRequest says that a TicketRequest is invalid, or describes a ticket that cannot work.
var ErrTicketRequest = ca.ErrTicketRequest

// Ticket is a join token, for one use unless Uses says otherwise. Its text is all that a machine needs to join, so a
// Ticket prints as "[redacted]" except through Text.
type Ticket struct {
	Secret
	parsed   *trust.Ticket
	existing *[]Member // the result of Existing; a pointer keeps Ticket comparable
}

// Text returns the ticket for the operator of the new site.
func (t Ticket) Text() string { return t.Reveal() }

// ID returns what Issuer.Tickets lists and Issuer.Cancel takes. It is not secret.
func (t Ticket) ID() string { return hex.EncodeToString(t.parsed.ID[:]) }

// Uses returns how many gateways can join with the ticket in all, or UnlimitedUses.
func (t Ticket) Uses() int { return cmp.Or(t.parsed.Uses, 1) }

// Ephemeral reports whether its gateways are ephemeral members; see TicketRequest.
func (t Ticket) Ephemeral() bool { return t.parsed.Ephemeral }

// Leaf reports whether its members are leaves; see TicketRequest.
func (t Ticket) Leaf() bool { return t.parsed.Leaf }

// Pool returns the prefix of which each gateway is granted one address; the zero value if there is none.
func (t Ticket) Pool() netip.Prefix {
	if !t.parsed.Pooled {
		return netip.Prefix{}
	}
	return t.parsed.Prefixes[0]
}

// Gateway returns the name of the new gateway, or how the names begin if the ticket is reusable.
func (t Ticket) Gateway() string { return t.parsed.Gateway }

// Site returns the site of the new gateway.
func (t Ticket) Site() string { return t.parsed.Site }

// SitePrefix is empty unless it is the ticket of an organisation; see TicketRequest.
func (t Ticket) SitePrefix() string { return t.parsed.SitePrefix }

// Existing returns the permanent members that had the ticket's site or gateway name when the ticket was made. A join with
// the ticket replaces the member that has the gateway name. For a ticket from ParseTicket, Existing returns nil.
func (t Ticket) Existing() []Member {
	if t.existing == nil {
		return nil
	}
	return slices.Clone(*t.existing)
}

// Mesh returns the name of the mesh.
func (t Ticket) Mesh() string { return t.parsed.Root.Genesis.Name }

// MeshID returns the ID of the mesh.
func (t Ticket) MeshID() MeshID { return t.parsed.Root.ID() }

// Prefixes returns what the new gateway may announce, or the pool.
func (t Ticket) Prefixes() []netip.Prefix { return slices.Clone(t.parsed.Prefixes) }

// Expiry returns when the ticket expires, by the clock of its issuer.
func (t Ticket) Expiry() time.Time { return t.parsed.Expiry }

// Seeds returns the endpoints that the new gateway contacts first.
func (t Ticket) Seeds() []netip.AddrPort { return slices.Clone(t.parsed.Seeds) }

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
	return Ticket{Secret: meshtypes.NewSecret(text), parsed: t}, nil
}

// documentWait bounds the fetches from other members that precede the first document.
const documentWait = 5 * time.Second

// Ticket makes a ticket for a new gateway. As a rule, only this gateway redeems the ticket. The exception is a reusable
// ephemeral ticket, which the other issuers of the organisation redeem while this gateway is down. Ticket waits up to five
// seconds until these issuers have such a ticket, and otherwise logs a warning.
//
// With PortMappingAuto, a call in the first seconds after Open waits until it is known whether the router forwards the port.
//
// Ticket returns ErrNotIssuer without an issuing key, ErrTicketRequest for a ticket that cannot work, and an *OverlapError
// if another site holds one of the prefixes.
func (m *Mesh) Ticket(req TicketRequest) (Ticket, error) {
	// Without a document, a new organisation could connect, and the first document would keep that access.
	if req.SitePrefix != "" && m.membership.Issuer() != nil {
		ctx, cancel := context.WithTimeout(context.Background(), documentWait)
		defer cancel()
		if err := m.acl.EnsureDocument(ctx); err != nil {
			return Ticket{}, fmt.Errorf("%w: this organisation is open to all others until it has a document: %w", ErrTicketRequest, err)
		}
	}
	return wrapTicket(m.membership.NewTicket(req))
}

// NewTicket makes a ticket from the state of a gateway that is not running. seeds are the endpoints that it will have, and
// names its Config.EndpointNames, of which the ticket contains the first four. Errors are those of Mesh.Ticket, and
// ErrStateInUse if the gateway is running.
func NewTicket(store Store, req TicketRequest, seeds []netip.AddrPort, names ...string) (Ticket, error) {
	for _, name := range names {
		if _, _, err := ParseHostPort(name); err != nil {
			return Ticket{}, fmt.Errorf("%w: the name %q %w", ErrTicketRequest, name, err)
		}
	}
	return wrapTicket(ca.NewTicketOffline(store, req, seeds, names...))
}

func wrapTicket(t ca.Ticket, err error) (Ticket, error) {
	if err != nil {
		return Ticket{}, err
	}
	return Ticket{t.Text, t.Parsed, new(ca.WithoutKeys(t.Existing))}, nil
}
