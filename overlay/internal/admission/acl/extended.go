package acl

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// bindPrefixes binds the prefixes of the allow rules. A prefix stays with the holder that it has in the current ACL.
func (s *Service) bindPrefixes(f *policy.File, mesh policy.Mesh) {
	bound := policy.Holders(s.cfg.Registry.Policy().Rules)
	// An address of an empty pool is bound later, to the member that gets the address.
	mesh.Members = slices.DeleteFunc(slices.Clone(mesh.Members), func(m policy.Member) bool { return m.Gateway == "" })
	f.BindPrefixes(func(p netip.Prefix) policy.Holder { return cmp.Or(bound[p], mesh.HolderOf(p)) })
}

// olderGatewayWarnings warns of the gateways of this organisation whose release cannot enforce some rules of a file.
func (s *Service) olderGatewayWarnings(f *policy.File) []string {
	first := slices.IndexFunc(f.Rules, policy.Rule.Extended)
	old := slices.DeleteFunc(s.cfg.Registry.MembersOfAllSites(), func(r *record.Record) bool {
		return !s.cfg.Registry.SameOrganisation(r) || r.Capabilities&record.ExtendedACL != 0
	})
	if first < 0 || len(old) == 0 {
		return nil
	}
	const most = 10
	return []string{fmt.Sprintf("%s:%d: gateways of 0.4.0 and older skip rules with outbound, cert or dns "+
		"and rules that allow the internet, and deny all public addresses for a rule that denies the internet; upgrade %s",
		f.Name, f.Rules[first].Line, textfmt.Abbreviate(peers.Names(old), most, ", ", " "))}
}

// outboundDenial evaluates the outbound rules for a flow from this organisation to the gateway to of another organisation.
// It returns the verdict of the source's gateway, and whether that verdict is a denial. For any other flow, denied is false.
// Local rules count only if the source's gateway is this gateway, because those of other gateways are not known here.
func (s *Service) outboundDenial(rules []policy.Rule, flow policy.Flow, to *record.Record) (_ peerapi.Verdict, denied bool) {
	registry := s.cfg.Registry
	from, err := s.gatewayOf(flow.From)
	if err != nil {
		return peerapi.Verdict{}, false
	}
	isOutbound := !registry.SameOrganisation(to) && registry.SameOrganisation(from)
	if !isOutbound || from.Capabilities&record.ExtendedACL == 0 {
		return peerapi.Verdict{}, false
	}
	if from.ID == s.cfg.Self.ID {
		rules = registry.WithLocalRules(rules)
	}
	peer := registry.PolicyMember(s.member(to))
	if host := cidr.Host(flow.To); !cidr.CoveredBy(host, peer.Prefixes) {
		peer.Internet = []netip.Prefix{host} // The peer does not own the destination, and so is the exit node for it.
	}
	r := policy.At(registry.PolicyMember(s.member(from)), rules, []policy.Member{peer}).Outbound().Match(flow)
	return peerapi.Verdict{
		Line:         r.Line,
		Rule:         r.Text,
		Gateway:      from.Chain.Certificate.Gateway,
		Organisation: registry.OwnOrganisation(),
	}, !r.Allow
}

// PermitsQuery reports whether the ACL allows a member to query the DNS servers of this site.
func (s *Service) PermitsQuery(id trust.GatewayID) bool {
	registry := s.cfg.Registry
	signed := registry.SignedRules()
	rules := registry.WithLocalRules(signed)
	from, known := registry.Get(id)
	if len(rules) == 0 {
		return true
	}
	if !known {
		return false
	}
	self := registry.PolicyMember(s.cfg.Reconciler.Site().Self)
	if s.cfg.Reconciler.Site().Compatibility.OnlyDNSRulesRefuse && !self.HasDocument {
		rules = slices.DeleteFunc(slices.Clone(rules), func(r policy.Rule) bool { return !r.To.DNS })
	}
	r := policy.MatchQueryWithin(self, rules, signed, registry.PolicyMember(s.member(from)))
	if r.To.DNS {
		s.cfg.Meter.Hit(r, 1)
	}
	return r.Allow
}
