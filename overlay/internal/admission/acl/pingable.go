package acl

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// A member, the requester, can have this gateway ping hosts for it. The pings leave with this gateway's address, so
// the ACL at the destination cannot tell who has asked. Without a check, the requester could thus scan hosts that the ACL
// hides from the requester.

// Pingable returns the hosts that this gateway may ping on behalf of a requester: the hosts that the ACL of their site
// would let the requester ping itself. If this gateway does not have the rules of a host's gateway, it asks that gateway.
// The hosts of a gateway that does not answer are left out.
func (s *Service) Pingable(ctx context.Context, requester trust.GatewayID, hosts []netip.Addr) (allowed []netip.Addr) {
	if requester == s.cfg.Self.ID { // the destination filters this gateway's packets
		return hosts
	}
	from, ok := s.cfg.Registry.Get(requester)
	if !ok {
		return nil
	}
	toAsk := make(map[*record.Record][]netip.Addr) // the hosts of each gateway whose rules are not known here
	for at, hosts := range s.byGateway(hosts) {
		switch {
		case at.ID != s.cfg.Self.ID && at.Capabilities&record.HasLocalACL != 0: // Only that gateway knows its local rules.
			toAsk[at] = hosts
		case s.cfg.Registry.SameOrganisation(at): // The gateway has the same signed ACL as this gateway.
			allowed = append(allowed, s.mayPing(from, at, hosts)...)
		case at.Policy == (trust.PolicyStamp{}): // The gateway has no ACL.
			allowed = append(allowed, hosts...)
		default: // The gateway has the ACL of another organisation.
			toAsk[at] = hosts
		}
	}
	gateways := slices.Collect(maps.Keys(toAsk))
	request := func(i int) peerapi.Request {
		return peerapi.Request{Op: peerapi.OpPingable, Object: requester[:], Hosts: toAsk[gateways[i]]}
	}
	for i, result := range s.cfg.API.AskAll(ctx, peerapi.Timeout/2, gateways, request) {
		isRefused := func(host netip.Addr) bool { return !slices.Contains(result.Response.Hosts, host) }
		allowed = append(allowed, slices.DeleteFunc(toAsk[gateways[i]], isRefused)...)
	}
	return allowed
}

// HandlePingable answers peerapi.OpPingable with the hosts that the requester, whose ID is req.Object, may ping.
// The answer names only hosts that the asking gateway may ping too, so the asking gateway learns nothing about other hosts.
func (s *Service) HandlePingable(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	var id trust.GatewayID
	if len(req.Object) != len(id) || len(req.Hosts) > peerapi.MaxHosts {
		return fmt.Errorf("want the ID of a gateway and up to %d hosts", peerapi.MaxHosts)
	}
	asker, known := s.cfg.Registry.Get(from)
	requester, ok := s.cfg.Registry.Get(trust.GatewayID(req.Object))
	if !known || !ok {
		return peers.ErrUnknownGateway
	}
	for at, hosts := range s.byGateway(req.Hosts) {
		if s.cfg.Registry.SameOrganisation(at) {
			resp.Hosts = append(resp.Hosts, s.mayPing(requester, at, s.mayPing(asker, at, hosts))...)
		}
	}
	return nil
}

// byGateway groups hosts by the gateway to which they are routed, and leaves out those that have none.
func (s *Service) byGateway(hosts []netip.Addr) map[*record.Record][]netip.Addr {
	out := make(map[*record.Record][]netip.Addr)
	for _, host := range hosts {
		if at, err := s.gatewayOf(host); err == nil {
			out[at] = append(out[at], host)
		}
	}
	return out
}

// mayPing returns the hosts that every granted address of the gateway "from" may ping. The hosts are behind the gateway "at",
// which must belong to this organisation. If "from" has no grant in a host's address family, its overlay address counts.
func (s *Service) mayPing(from, at *record.Record, hosts []netip.Addr) []netip.Addr {
	if site.PlacementOf(from).SharesLAN(site.PlacementOf(at)) { // No ACL applies within a LAN.
		return hosts
	}
	granted := from.Chain.Certificate.Prefixes()
	overlay := cidr.Host(from.Overlay)
	rules := s.cfg.Policies.SignedRules()
	if at.ID == s.cfg.Self.ID {
		rules = s.cfg.Policies.WithLocalRules(rules)
	}
	filter := policy.At(s.cfg.Policies.PolicyMember(s.member(at)), rules, []policy.Member{s.cfg.Policies.PolicyMember(s.member(from))})
	return slices.DeleteFunc(slices.Clone(hosts), func(host netip.Addr) bool {
		sources := slices.DeleteFunc(slices.Clone(granted), func(p netip.Prefix) bool { return p.Addr().Is4() != host.Is4() })
		if len(sources) == 0 {
			sources = append(sources, overlay)
		}
		return slices.ContainsFunc(sources, func(p netip.Prefix) bool { return !filter.AllowsPing(p, host) })
	})
}
