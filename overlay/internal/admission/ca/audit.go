package ca

import (
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// A change has the same text in the audit log whether a command or an organisation file has made it.

// MadeEvent returns the audit event for a new ticket.
func (t Ticket) MadeEvent() telemetry.Event {
	p := t.Parsed
	text := fmt.Sprintf("%.4x made, for %s", p.ID[:], cidr.Join(p.Prefixes))
	return telemetry.Event{Kind: telemetry.Ticket, Gateway: p.Gateway, Site: p.Site, Text: text}
}

// CancelledEvent returns the audit event for the cancellation of a ticket.
func (t TicketStatus) CancelledEvent() telemetry.Event {
	return telemetry.Event{Kind: telemetry.Ticket, Gateway: t.Gateway, Site: t.Site, Text: fmt.Sprintf("%.8s cancelled", t.ID)}
}

// RemovedEvent returns the audit event for the removal of a member by this issuer.
func (m Member) RemovedEvent() telemetry.Event {
	return telemetry.Event{Kind: telemetry.Removed, Gateway: m.Gateway, Site: m.Site, Text: "removed here"}
}

// GrantedEvents returns the audit events for a result of Issuer.Widen.
func (c GrantChange) GrantedEvents() []telemetry.Event { return c.events("granted", c.Added) }

// WithdrawnEvents returns the audit events for a result of Issuer.Narrow, which has withdrawn the given prefixes.
func (c GrantChange) WithdrawnEvents(prefixes []netip.Prefix) []telemetry.Event {
	return c.events("gives up", prefixes)
}

func (c GrantChange) events(verb string, prefixes []netip.Prefix) (events []telemetry.Event) {
	add := func(what string) {
		events = append(events, telemetry.Event{Kind: telemetry.Certified, Gateway: c.Gateway, Site: c.Site, Text: verb + " " + what})
	}
	if len(prefixes) > 0 {
		add(cidr.Join(prefixes))
	}
	if roles := c.ChangedRoles.String(); roles != "" {
		add(roles)
	}
	return events
}
