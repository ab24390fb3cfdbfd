package acl

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Permits reports whether the ACL of this site allows a flow that comes from a gateway.
func (s *Service) Permits(from *record.Record, f meshtypes.Flow) bool {
	flow, err := parseFlow(f)
	if err != nil {
		return false
	}
	verdict, err := s.match(s.cfg.Policies.SignedRules(), flow, s.member(from), s.cfg.Reconciler.Site().Self)
	return err == nil && verdict.Allow
}

// PermitsInternet reports whether the ACL of this exit allows a member any TCP or UDP flow to the internet.
func (s *Service) PermitsInternet(from *record.Record) bool {
	self := s.cfg.Reconciler.Site().Self
	sender := s.cfg.Policies.PolicyMember(s.member(from))
	filter := policy.At(s.cfg.Policies.PolicyMember(self), s.cfg.Policies.Rules(), []policy.Member{sender})
	if !filter.Denies() {
		return true
	}
	// The public prefixes of this gateway (Granted) and of other sites (Held) belong to the mesh, and do not count as the internet.
	publicInMesh := slices.DeleteFunc(slices.Concat(self.Granted, s.cfg.Reconciler.Desired().Held), func(p netip.Prefix) bool {
		return p.Addr().IsPrivate()
	})
	return self.Exit != 0 && filter.AllowsAny(sender.Prefixes, cidr.Difference(site.Internet, publicInMesh))
}

// PermitsHost reports whether this gateway announces an address, and its ACL allows a member any TCP or UDP flow to that address.
func (s *Service) PermitsHost(from *record.Record, addr netip.Addr) bool {
	self := s.cfg.Reconciler.Site().Self
	host := cidr.Host(addr)
	if addr != self.Overlay && !cidr.CoveredBy(host, self.Announced) {
		return false
	}
	sender := s.cfg.Policies.PolicyMember(s.member(from))
	filter := policy.At(s.cfg.Policies.PolicyMember(self), s.cfg.Policies.Rules(), []policy.Member{sender})
	return !filter.Denies() || filter.AllowsAny(sender.Prefixes, []netip.Prefix{host})
}

// MayConnect reports whether the signed ACL allows any flow between two other members, in either direction.
func (s *Service) MayConnect(a, b *record.Record) bool {
	allows := func(from, to *record.Record) bool {
		sender, receiver := s.cfg.Policies.PolicyMember(s.member(from)), s.cfg.Policies.PolicyMember(s.member(to))
		filter := policy.At(receiver, s.cfg.Policies.SignedRules(), []policy.Member{sender})
		return !filter.Denies() || filter.AllowsAny(sender.Prefixes, receiver.Prefixes) || filter.AllowsPing(cidr.Host(from.Overlay), to.Overlay)
	}
	return allows(a, b) || allows(b, a)
}

// PermitsQuery reports whether the ACL allows a member to query the DNS servers of this site.
func (s *Service) PermitsQuery(id trust.GatewayID) bool {
	registry := s.cfg.Registry
	signed := s.cfg.Policies.SignedRules()
	rules := s.cfg.Policies.WithLocalRules(signed)
	from, known := registry.Get(id)
	if len(rules) == 0 {
		return true
	}
	if !known {
		return false
	}
	self := s.cfg.Policies.PolicyMember(s.cfg.Reconciler.Site().Self)
	r := policy.MatchQueryWithin(self, rules, signed, s.cfg.Policies.PolicyMember(s.member(from)))
	if r.To.DNS { // The packet filter never sees a DNS rule, so the hit is counted here.
		s.cfg.Meter.Hit(r, 1)
	}
	return r.Allow
}
