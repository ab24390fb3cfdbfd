package meshnet

import (
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// UnlimitedUses as TicketRequest.Uses admits any number of members until the ticket expires.
const UnlimitedUses = -1

// TicketRequest describes the members that a ticket admits. [overlay.TicketRequest] also has the settings for routers.
type TicketRequest struct {
	// Site is the site of the new members. Members of one site are replicas behind its name. Required.
	Site string
	// Prefixes are the addresses of the new member, such as 10.99.0.1/32. A member needs none to reach others by name.
	Prefixes []netip.Prefix
	// Pool, in place of Prefixes, gives each member one address of this prefix.
	Pool netip.Prefix
	// Uses is how many members can join in all, or [UnlimitedUses]. Zero means one.
	Uses int
	// TTL is how long the ticket can be redeemed. Zero means a day.
	TTL time.Duration
	// Ephemeral makes members that store nothing, and leave the mesh when they end.
	Ephemeral bool
	// Leaf makes ephemeral members that connect to other members only on demand, for fleets of thousands.
	Leaf bool
}

// Ticket makes a ticket on an issuer, such as the member of [Create]. The ticket's method Text returns the value for
// Config.Ticket; every other way to print the ticket gives "[redacted]".
//
// The errors include [ErrNotIssuer] and [ErrTicketRequest].
func (g *Gateway) Ticket(req TicketRequest) (overlay.Ticket, error) {
	return g.Mesh().Ticket(overlay.TicketRequest{
		Site:      req.Site,
		Prefixes:  req.Prefixes,
		Pool:      req.Pool,
		Uses:      req.Uses,
		TTL:       req.TTL,
		Ephemeral: req.Ephemeral,
		Leaf:      req.Leaf,
	})
}
