package membership

import (
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// standbyWait is how long NewTicket waits for the standbys to acknowledge a ticket. The standbys are the other issuers of
// the organisation. They redeem a reusable ticket for ephemeral members too, so they need the ticket before its first use.
const standbyWait = 5 * time.Second

// NewTicket makes a ticket whose seeds are the endpoints of this gateway and of the public gateways, which forward
// the request. A new gateway presents the ticket to enrol.Server.Handle.
func (s *Service) NewTicket(req meshtypes.TicketRequest) (ca.Ticket, error) {
	if err := loop.Closed(s.stopped); err != nil {
		return ca.Ticket{}, err
	}
	i, err := s.SyncedIssuer()
	if err != nil {
		return ca.Ticket{}, err
	}
	s.listener.AwaitPortMapping()
	if err := ca.CheckPool(req.Pool, s.registry.Members()); err != nil {
		return ca.Ticket{}, err
	}
	seeds, names := s.ticketSeeds(req.Gateway)
	ticket, err := i.NewTicket(req, s.self, seeds, s.self.Now(), names...)
	if t := ticket.Parsed; err == nil {
		s.report.AuditEvents(ticket.MadeEvent())
		s.ledgerChanged()
		if len(t.SeedNames) == 0 && discovery.AllPrivate(t.Seeds) {
			s.report.Log.Warn("the ticket has only private addresses; "+
				"for members in other networks, configure this issuer's public endpoints", "site", t.Site)
		}
		if t.Ephemeral && t.Reusable() {
			s.replicateToStandbys(i, t.Site)
		}
	}
	return ticket, err
}

// replicateToStandbys waits until the other issuers have the new tickets of a site, because they redeem those tickets too.
// It logs a warning for each issuer that does not acknowledge the tickets in time.
func (s *Service) replicateToStandbys(i *ca.Issuer, site string) {
	for _, name := range s.awaitStandbys(i, i.Version()) {
		s.report.Log.Warn("another issuer has not acknowledged the ticket; "+
			"keep this issuer running until meshd tickets lists the ticket there", "peer", name, "site", site)
	}
}

// awaitStandbys asks the other issuers to pull the ledger until they have acknowledged a version, and returns the names
// of those that have not. An issuer acknowledges a version by requesting the page after it.
// awaitStandbys also waits for an issuer that seems down, because that issuer may just have started.
func (s *Service) awaitStandbys(i *ca.Issuer, version uint64) []string {
	deadline := time.Now().Add(standbyWait)
	for {
		var missing []string
		for _, r := range s.registry.Issuers() {
			if r.ID == s.self.ID {
				continue
			}
			cursor, ok := s.requestedCursors.Load(r.ID)
			if !ok || !i.Acknowledges(cursor.(string), version) {
				missing = append(missing, r.Chain.Certificate.Gateway)
			}
		}
		if len(missing) == 0 || !time.Now().Before(deadline) {
			return missing
		}
		s.ledgerChanged() // one pull fetches the ticket, and the cursor of the next pull acknowledges it
		select {
		case <-s.stopped:
			return missing
		case <-time.After(roundPause / 2):
		}
	}
}

// CancelTicket invalidates the ticket of i whose ID begins with id.
func (s *Service) CancelTicket(i *ca.Issuer, id string) (meshtypes.TicketStatus, error) {
	if err := s.checkCurrent(i); err != nil {
		return meshtypes.TicketStatus{}, err
	}
	t, err := i.CancelTicket(id)
	if err == nil {
		s.report.Log.Info("ticket cancelled", "peer", t.Gateway, "site", t.Site)
		s.report.AuditEvents(ca.CancelledEvent(t))
		s.report.WarnIf(check.Revocations, "removed gateways are not revoked", s.publishRevocations(i))
		s.ledgerChanged()
	}
	return t, err
}

// TicketRedeemed implements ca.Listener: it reports the join and starts the replication of the ledger.
// Ephemeral members have their own kind of audit event, so that their many joins do not push other admissions out of the log.
//
// The join of a leaf starts no round of Run, because each round reads the leases of all ephemeral members. The join is
// replicated in the next regular round. The exception is a ticket with limited uses (uses > 0), whose count the other issuers need.
func (s *Service) TicketRedeemed(m meshtypes.Member, uses int) {
	s.report.Log.Info("ticket redeemed", "peer", m.Gateway, "site", m.Site)
	if m.Ephemeral {
		s.report.Audit(meshtypes.EventEphemeral, m.Gateway, m.Site, "has joined, with %s", cidr.Join(m.Prefixes))
	} else {
		s.report.Emit(meshtypes.Event{Kind: meshtypes.EventRedeemed, Gateway: m.Gateway, Site: m.Site})
	}
	if !m.Leaf || uses > 0 {
		s.ledgerChanged()
	}
}

// TicketRefused implements ca.Listener.
func (s *Service) TicketRefused(reason string) { s.report.Refuse("", "%s", reason) }
