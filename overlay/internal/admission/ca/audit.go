package ca

import (
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// A change has the same text in the audit log whether a command or an organisation file has made it.

// MadeEvent returns the audit event for a new ticket.
func (t Ticket) MadeEvent() meshtypes.Event {
	p := t.Parsed
	text := fmt.Sprintf("%.4x made, for %s", p.ID[:], cidr.Join(p.Prefixes))
	return meshtypes.Event{Kind: meshtypes.EventTicket, Gateway: p.Gateway, Site: p.Site, Text: text}
}

// CancelledEvent returns the audit event for the cancellation of a ticket.
func CancelledEvent(t meshtypes.TicketStatus) meshtypes.Event {
	return meshtypes.Event{Kind: meshtypes.EventTicket, Gateway: t.Gateway, Site: t.Site, Text: fmt.Sprintf("%.8s cancelled", t.ID)}
}

// RemovedEvent returns the audit event for the removal of a member by this issuer.
func (m Member) RemovedEvent() meshtypes.Event {
	return meshtypes.Event{Kind: meshtypes.EventRemoved, Gateway: m.Gateway, Site: m.Site, Text: "removed here"}
}

// GrantedEvents returns the audit events for a result of Issuer.Widen.
func GrantedEvents(c meshtypes.Widened) []meshtypes.Event { return grantEvents(c, "granted", c.Added) }

// WithdrawnEvents returns the audit events for a result of Issuer.Narrow, which has withdrawn the given prefixes.
func WithdrawnEvents(c meshtypes.Widened, prefixes []netip.Prefix) []meshtypes.Event {
	return grantEvents(c, "gives up", prefixes)
}

func grantEvents(c meshtypes.Widened, verb string, prefixes []netip.Prefix) (events []meshtypes.Event) {
	add := func(what string) {
		events = append(events, meshtypes.Event{Kind: meshtypes.EventCertified, Gateway: c.Gateway, Site: c.Site, Text: verb + " " + what})
	}
	if len(prefixes) > 0 {
		add(cidr.Join(prefixes))
	}
	if roles := c.ChangedRoles.String(); roles != "" {
		add(roles)
	}
	return events
}
