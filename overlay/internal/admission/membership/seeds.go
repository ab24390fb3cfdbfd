package membership

import (
	"cmp"
	"encoding/hex"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// endpointsPerGateway is how many endpoints of another gateway a ticket names: one for each address family, as a rule.
const endpointsPerGateway = 2

// ticketSeeds returns the endpoints and host names for a ticket: those of this gateway, and then those of the public
// gateways, except the gateway that the ticket replaces. The other gateways get at most half of the ticket's seeds.
func (s *Service) ticketSeeds(replaced string) (seeds []netip.AddrPort, names []string) {
	own := s.listener.Endpoints()
	names = slices.Clone(s.seedNames)
	var others []netip.AddrPort
	for _, r := range s.publicGateways() {
		if r.Chain.Certificate.Gateway == replaced {
			continue
		}
		for _, e := range s.publicEndpoints(r) {
			if len(others) < trust.MaxEndpoints/2 && !slices.Contains(own, e) && !slices.Contains(others, e) {
				others = append(others, e)
			}
		}
		for _, name := range r.EndpointNames {
			if _, _, err := discovery.ParseHostPort(name); err == nil && s.registry.SameOrganisation(r) && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return slices.Concat(own[:min(len(own), trust.MaxEndpoints-len(others))], others), names
}

// publicGateways returns the other members that seem to need no hole punching. Those that answer come first.
// A gateway offers to relay if it knows that it is reachable, and it lists a public address first if it has one.
func (s *Service) publicGateways() []*record.Record {
	var up, down []*record.Record
	for _, r := range s.registry.Members() {
		seemsPublic := r.Capabilities&record.Relays != 0 || (len(r.Endpoints) > 0 && discovery.IsPublic(r.Endpoints[0].Addr()))
		switch {
		case r.ID == s.self.ID, r.Chain.Certificate.Ephemeral, !seemsPublic:
		case s.peers.Alive(r.ID):
			up = append(up, r)
		default:
			down = append(down, r)
		}
	}
	byOffer := func(a, b *record.Record) int {
		return cmp.Compare(b.Capabilities&record.Relays, a.Capabilities&record.Relays)
	}
	slices.SortStableFunc(up, byOffer)
	return append(up, down...)
}

// publicEndpoints returns the public endpoints of a gateway. The new gateway will trust its seeds, so an endpoint of another
// organisation counts only if its gateway has answered there.
func (s *Service) publicEndpoints(r *record.Record) []netip.AddrPort {
	validated, _, _ := s.peers.EndpointsOf(r.ID)
	endpoints := slices.DeleteFunc(slices.Clone(r.Endpoints), func(e netip.AddrPort) bool {
		return !discovery.IsPublic(e.Addr()) || (e != validated && !s.registry.SameOrganisation(r))
	})
	return endpoints[:min(len(endpoints), endpointsPerGateway)]
}

// Awaited returns the gateways that do not answer, and for whose replacement this issuer has a ticket. The new machine may
// be at the old address, and unable to reach a member behind a NAT, so this gateway should call it.
func (s *Service) Awaited() []*record.Record {
	i := s.Issuer()
	if i == nil || !s.peers.Incomplete() && len(s.registry.Expired()) == 0 {
		return nil
	}
	tickets := i.Tickets()
	return slices.DeleteFunc(append(s.registry.Members(), s.registry.Expired()...), func(r *record.Record) bool {
		c := r.Chain.Certificate
		replaces := func(t meshtypes.TicketStatus) bool {
			return t.Gateway == c.Gateway && t.Uses == 0 && s.self.Now().Before(t.Expiry) && t.ID != hex.EncodeToString(c.Ticket[:])
		}
		return r.ID == s.self.ID || s.peers.Alive(r.ID) || !s.registry.SameOrganisation(r) || !slices.ContainsFunc(tickets, replaces)
	})
}
