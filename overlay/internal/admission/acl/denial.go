package acl

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Denial returns the verdict on a flow from this gateway. denied is true only if an ACL is known to deny the flow.
// A destination that denies the flow only until it has the current policy does not count.
//
// Denial evaluates the ACL locally if the destination's gateway enforces exactly the ACL that this gateway has.
// Otherwise Denial asks the destination's gateway, unless this gateway is ephemeral and its request would be refused.
func (s *Service) Denial(ctx context.Context, f meshtypes.Flow) (_ meshtypes.Verdict, denied bool) {
	registry := s.cfg.Registry
	flow, invalid := parseFlow(f)
	at, unrouted := s.enforcingGateway(f)
	if invalid != nil || unrouted != nil {
		return meshtypes.Verdict{}, false
	}
	if verdict, denied := s.outboundDenial(s.cfg.Policies.SignedRules(), flow, at); denied {
		return verdict, true
	}
	signed := s.cfg.Policies.Current()
	hasLocalACL := at.Capabilities&record.HasLocalACL != 0
	switch {
	case !hasLocalACL && at.Policy == (trust.PolicyStamp{}): // The destination has no ACL at all.
	case !hasLocalACL && !at.Policy.After(signed.Stamp) && registry.SameOrganisation(at): // Its record may lack an acknowledgement.
		v, err := s.match(signed.Rules, flow, s.cfg.Reconciler.Site().Self, s.member(at))
		v.Gateway = at.Chain.Certificate.Gateway
		v.Organisation = registry.OrganisationOf(at)
		return v, err == nil && !v.Allow && v.Rule != policy.RuleExitAddress // only the exit knows which ports it forwards
	case !s.cfg.Self.Certificate().Ephemeral:
		ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
		defer cancel()
		v, err := s.Evaluate(ctx, f)
		return v, err == nil && !v.Allow && v.Rule != policydb.Pending
	}
	return meshtypes.Verdict{}, false
}
