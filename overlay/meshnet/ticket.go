package meshnet

import (
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// UnlimitedUses as TicketRequest.Uses admits any number of members until the ticket expires.
const UnlimitedUses = -1

// TicketRequest describes the members that a ticket admits. Members of one Site are replicas behind its name. Programs also
// use Prefixes or Pool, Uses, TTL, Ephemeral and Leaf; [meshtypes.TicketRequest] has all fields.
type TicketRequest = meshtypes.TicketRequest

// Ticket makes a ticket on an issuer, such as the member of [Create]. The ticket's method Text returns the value for
// Config.Ticket; every other way to print the ticket gives "[redacted]".
//
// The errors include [ErrNotIssuer] and [ErrTicketRequest].
func (g *Gateway) Ticket(req TicketRequest) (overlay.Ticket, error) {
	return g.Mesh().Ticket(req)
}
