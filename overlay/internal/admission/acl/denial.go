package acl

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Denial returns the verdict on a flow from this gateway, and whether it is known to be a lasting denial. It uses the
// ACL here if the destination enforces exactly that ACL. Otherwise it asks the destination, unless this gateway is
// ephemeral and would be refused.
func (s *Service) Denial(ctx context.Context, f peerapi.Flow) (_ peerapi.Verdict, denied bool) {
	registry := s.cfg.Registry
	flow, invalid := parseFlow(f)
	at, unrouted := s.judgeOf(f)
	if invalid != nil || unrouted != nil {
		return peerapi.Verdict{}, false
	}
	if verdict, denied := s.outboundDenial(registry.SignedRules(), flow, at); denied {
		return verdict, true
	}
	signed := registry.Policy()
	local := at.Capabilities&record.HasLocalACL != 0
	switch {
	case !local && at.Policy == (trust.PolicyStamp{}):
	case !local && at.Policy == signed.Stamp && registry.SameOrganisation(at):
		v, err := s.match(signed.Rules, flow, s.cfg.Reconciler.Site().Self, s.member(at))
		v.Gateway = at.Chain.Certificate.Gateway
		v.Organisation = registry.OrganisationOf(at)
		return v, err == nil && !v.Allow
	case !s.cfg.Self.Certificate().Ephemeral:
		ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
		defer cancel()
		v, err := s.Evaluate(ctx, f)
		return v, err == nil && !v.Allow && v.Rule != peers.PolicyPending
	}
	return peerapi.Verdict{}, false
}
