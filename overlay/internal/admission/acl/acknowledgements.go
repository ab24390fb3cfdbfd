package acl

import (
	"context"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
)

// A gateway reports a new ACL only to the issuers. Elsewhere, and at an issuer that has missed the report, its record may
// therefore show an older ACL than it has. A gateway that needs to know asks.

// Acknowledgements is the part of replicate.Broadcaster that brings the records of other gateways up to date.
type Acknowledgements interface {
	AskGateways(context.Context, []*record.Record)
	AskIssuer(context.Context)
}

// askPause is the time for which the result of askLagging counts.
const askPause = time.Second

// lagging is the state of askLagging.
type lagging struct {
	asking chan struct{} // a semaphore, which guards the fields below
	asked  time.Time
	about  *policydb.Policy
}

// askLagging updates the records that do not show the current ACL in force. It can take seconds.
func (s *Service) askLagging() {
	current := s.cfg.Policies.Current()
	isIssuer := s.cfg.Self.IssuingKey() != nil
	arriving := isIssuer && s.cfg.Self.Now().Sub(current.Time).Abs() < policydb.Transit
	if arriving || s.cfg.Self.Certificate().Leaf || len(s.laggingRecords(current)) == 0 {
		return
	}
	s.lagging.asking <- struct{}{}
	defer func() { <-s.lagging.asking }()
	if s.lagging.about == current && time.Since(s.lagging.asked) < askPause {
		return
	}
	if !isIssuer { // One connection brings the records of all gateways.
		s.cfg.Acknowledgements.AskIssuer(context.Background())
	}
	s.cfg.Acknowledgements.AskGateways(context.Background(), s.laggingRecords(current))
	s.lagging.asked, s.lagging.about = time.Now(), current
}

// lags reports whether a record does not show an ACL in force.
func lags(r *record.Record, p *policydb.Policy) bool {
	return p.Stamp.After(r.Policy) || r.Capabilities&record.PolicyNotInForce != 0
}

// getsAcknowledgements reports whether this gateway is an issuer, can ask one, or gets the records by gossip for lack of issuers.
func (s *Service) getsAcknowledgements() bool {
	answers := func(r *record.Record) bool { return r.ID == s.cfg.Self.ID || s.cfg.Peers.Alive(r.ID) }
	issuers := s.cfg.Registry.Issuers()
	return len(issuers) == 0 || slices.ContainsFunc(issuers, answers)
}

// laggingRecords returns the other gateways of this organisation whose records do not show an ACL in force, in random order.
func (s *Service) laggingRecords(p *policydb.Policy) []*record.Record {
	records := slices.DeleteFunc(s.cfg.Registry.Members(), func(r *record.Record) bool {
		return !lags(r, p) || r.ID == s.cfg.Self.ID || r.Leaf() || !s.cfg.Registry.SameOrganisation(r)
	})
	return peers.Sample(records, len(records))
}

// searchHolders asks a few live gateways for their records, because this gateway cannot get a later ACL from an issuer.
// A new record triggers the next pass of Run.
func (s *Service) searchHolders(ctx context.Context) {
	live := slices.DeleteFunc(s.cfg.Registry.Members(), func(r *record.Record) bool {
		return !s.cfg.Registry.SameOrganisation(r) || !s.cfg.Peers.Alive(r.ID)
	})
	s.cfg.Acknowledgements.AskGateways(ctx, peers.Sample(live, fetchTries))
}
