package acl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/internal/plaintext"
	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// ErrInvalidFlow is overlay.ErrInvalidFlow.
var ErrInvalidFlow = errors.New("invalid flow")

// Evaluate asks the gateway of a flow's destination, which may be this one, whether its ACL allows the flow.
func (s *Service) Evaluate(ctx context.Context, f peerapi.Flow) (peerapi.Verdict, error) {
	f.From, f.To = f.From.Unmap(), f.To.Unmap()
	if _, err := parseFlow(f); err != nil {
		return peerapi.Verdict{}, err
	}
	at, err := s.gatewayOf(f.To)
	if err != nil {
		return peerapi.Verdict{}, err
	}
	req, resp := peerapi.Request{Op: peerapi.OpVerdict, Flow: f}, peerapi.Response{}
	if at.ID == s.cfg.Self.ID {
		err = s.HandleVerdict(ctx, at.ID, req, &resp)
	} else if resp, err = s.cfg.API.Ask(ctx, at.ID, req); err != nil {
		err = fmt.Errorf("no verdict from %s: %s", at.Chain.Certificate.Gateway, peerapi.Explain(err))
	}
	resp.Verdict.Gateway, resp.Verdict.Organisation = at.Chain.Certificate.Gateway, s.cfg.Registry.OrganisationOf(at)
	return resp.Verdict, err
}

// HandleVerdict answers peerapi.OpVerdict. Another organisation may ask only about flows from its own sites.
func (s *Service) HandleVerdict(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	registry := s.cfg.Registry
	flow, err := parseFlow(req.Flow)
	if err != nil {
		return err
	}
	source, err := s.gatewayOf(flow.From)
	if err != nil {
		return err
	}
	if r, ok := registry.Get(from); !ok || !registry.SameOrganisation(r) && !r.Chain.Delegation.Kin(source.Chain.Delegation) {
		s.cfg.Report.Count("api.refused")
		return errOtherOrganisation
	}
	resp.Verdict = s.match(registry.Rules(), flow, source, s.cfg.Self.Chain())
	return nil
}

// Try evaluates an ACL that is not in effect, as the gateway of a flow's destination would.
func (s *Service) Try(file, text string, f peerapi.Flow) (peerapi.Verdict, error) {
	f.From, f.To = f.From.Unmap(), f.To.Unmap()
	flow, invalid := parseFlow(f)
	rules, syntax := policy.Parse(file, plaintext.Typed(text))
	source, noSource := s.gatewayOf(f.From)
	at, noDestination := s.gatewayOf(f.To)
	if err := cmp.Or(invalid, syntax, noDestination, noSource); err != nil {
		return peerapi.Verdict{}, err
	}
	organisation := s.cfg.Registry.OrganisationOf(at)
	if !s.cfg.Registry.SameOrganisation(at) {
		return peerapi.Verdict{}, fmt.Errorf("%w: %v belongs to organisation %s, which has its own policy", ErrInvalidFlow, f.To, organisation)
	}
	verdict := s.match(rules, flow, source, at.Chain)
	verdict.Gateway, verdict.Organisation = at.Chain.Certificate.Gateway, organisation
	return verdict, nil
}

// Permits reports whether the ACL of this site allows a flow that comes from a gateway.
func (s *Service) Permits(from *record.Record, f peerapi.Flow) bool {
	flow, err := parseFlow(f)
	return err == nil && s.match(s.cfg.Registry.Rules(), flow, from, s.cfg.Self.Chain()).Allow
}

// match returns what rules decide at a gateway about a flow that comes through source.
func (s *Service) match(rules []policy.Rule, flow policy.Flow, source *record.Record, at trust.Chain) peerapi.Verdict {
	rule := policy.Rule{Allow: true, Text: "both are at one site"}
	if !peers.SameSite(source.Chain, at) {
		rule = policy.At(at.Certificate.Site, rules, []policy.Sender{{
			Organisation: s.cfg.Registry.OrganisationOf(source), Site: source.Chain.Certificate.Site, Prefixes: []netip.Prefix{cidr.Host(flow.From)},
		}}).Match(flow)
	}
	return peerapi.Verdict{Allow: rule.Allow, Line: rule.Line, Rule: cmp.Or(rule.Text, "no rule matches")}
}

// gatewayOf returns the record of the gateway to which addr is routed.
func (s *Service) gatewayOf(addr netip.Addr) (*record.Record, error) {
	id, routed := s.cfg.Reconciler.Owner(addr)
	if r, ok := s.cfg.Registry.Get(id); ok && routed {
		return r, nil
	}
	return nil, fmt.Errorf("no route of the mesh leads to %v: %w", addr, peers.ErrUnknownGateway)
}

func parseFlow(f peerapi.Flow) (policy.Flow, error) {
	protocol, err := policy.ParseProtocol(f.Protocol)
	if err == nil && protocol.HasPorts() != (f.Port != 0) {
		err = errors.New("want a port for tcp, udp and sctp, and none for icmp")
	}
	if err != nil {
		return policy.Flow{}, fmt.Errorf("%w: %w", ErrInvalidFlow, err)
	}
	return policy.Flow{From: f.From, To: f.To, Protocol: protocol, Port: f.Port}, nil
}
