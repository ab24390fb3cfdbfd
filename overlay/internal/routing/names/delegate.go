package names

import (
	"context"
	"errors"
	"slices"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// Only the gateways of a site query that site's own DNS server, on behalf of all other gateways. So the server may listen
// on loopback, and gets no query for any other zone.

var errNotOurs = errors.New("no DNS server of this site answers for that name")

// HandleResolve answers peerapi.OpResolve.
func (s *Service) HandleResolve(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	query := new(dns.Msg)
	if query.Unpack(req.Object) != nil {
		query = new(dns.Msg) // answerGateway refuses a query without a question.
	}
	a, err := s.answerGateway(ctx, from, query)
	if err != nil {
		s.cfg.Report.Count("api.refused")
		return err
	}
	resp.Object = a.pack(query.Id)
	return nil
}

// answerGateway answers the query of a gateway. The bit RD (recursion desired) selects one of two services:
//
//   - With RD, the query is for other names. Only a gateway that offers an exit and is granted that role answers.
//   - Without RD, the query goes to the site's own DNS server. The name must be in this site's zone, in a domain that
//     this gateway serves, or the reverse name of an address that this gateway holds.
//
// Any other query gets errNotOurs.
func (s *Service) answerGateway(ctx context.Context, from trust.GatewayID, query *dns.Msg) (answer, error) {
	q, supported := questionOf(query)
	self := s.self()
	servers := serversOf(s.currentSettings())
	domains := s.servedDomains()
	ours := func(name string) bool { return withinAny(name, domains) } // The name is in a served domain.
	p, exact := parseReverse(q.name)
	ownAddress := exact && p.IsSingleIP() && holds(self, p.Addr()) // The name is the reverse name of a held address.
	mapped := ownAddress && s.cfg.Map.ToLAN(p.Addr()) != p.Addr()
	switch {
	case !supported: // refused below
	case query.RecursionDesired:
		if s.cfg.OfferExit && self.Chain.Certificate.Exit && !dns.IsSubDomain(s.domain, q.name) {
			return s.answerAsExit(ctx, from, q, clientRoutes(query)), nil
		}
	case len(servers) == 0: // refused below
	case !s.cfg.ACL.PermitsQuery(from):
		s.cfg.Report.Count("dns.client-refused")
		return notServed.answer(), nil
	case mapped, ownAddress && !ours(q.name):
		// The server knows a host of this site by its LAN address, so the reverse name is translated. A reverse name in a
		// served domain needs no translation unless the address is mapped, and goes to the last case.
		inLAN := q
		inLAN.name = reverseName(s.cfg.Map.ToLAN(p.Addr()))
		a := s.askOwnServers(ctx, inLAN, q.name)
		return s.inBailiwick(self, q, a, ours), nil
	case dns.IsSubDomain(s.origin(self), q.name):
		return s.inBailiwick(self, q, s.askOwnServers(ctx, q, q.name), ours), nil
	case ours(q.name):
		a := s.askOwnServers(ctx, q, q.name)
		a.keep(ours)
		return a, nil
	}
	return answer{}, errNotOurs
}

// inBailiwick reduces an answer for a name of the mesh to the records that the gateway from is entitled to give, so that
// no site can answer for another site. A record must be in the zone of from's site, and these rules apply too:
//
//   - An address must be one that the gateway holds.
//   - A PTR record may have the reverse name of q. It must lead into the zone, or to a name for which inDomain is true.
//   - NS records and the authority section are dropped.
func (s *Service) inBailiwick(from *record.Record, q question, a answer, inDomain func(name string) bool) answer {
	origin := s.origin(from)
	a.keep(func(name string) bool { return name == q.name || dns.IsSubDomain(origin, name) })
	a.authority = nil
	a.records = slices.DeleteFunc(a.records, func(rr dns.RR) bool {
		ok := dns.IsSubDomain(origin, rr.Header().Name)
		switch rr := rr.(type) {
		case *dns.A, *dns.AAAA:
			addr := addressOf(rr)
			ok = ok && holds(from, addr)
		case *dns.PTR:
			ok = dns.IsSubDomain(origin, rr.Ptr) || inDomain(dns.CanonicalName(rr.Ptr))
		case *dns.NS: // it would lead resolvers past the gateway
			ok = false
		}
		if !ok {
			s.cfg.Report.Count("dns.record-refused")
		}
		return !ok
	})
	a.limitTTL(ttl)
	return a
}
