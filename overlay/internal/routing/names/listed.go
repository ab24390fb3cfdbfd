package names

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

const (
	// ttl is how many seconds resolvers cache a name of the mesh, and negativeTTL how many seconds they cache that a name
	// does not exist (RFC 2308).
	ttl         = 30
	negativeTTL = 5
)

// answerMeshName answers a question for MESH.internal or a name below it, from the zones of the name's site. For
// nas.berlin.MESH.internal, it looks for the host "nas" in the zones of all gateways of the site berlin. A name that no
// zone has goes to answerUnpublished.
func (s *Service) answerMeshName(ctx context.Context, q question) answer {
	if q.name == s.domain {
		return apex(q)
	}
	relative := strings.TrimSuffix(q.name, "."+s.domain) // HOST.SITE or SITE
	dot := strings.LastIndexByte(relative, '.')
	host := relative[:max(dot, 0)] // empty for the name of the site itself
	sources, complete := s.loadZones(ctx, s.siteGateways(relative[dot+1:]))
	var addrs []netip.Addr
	// A name exists without addresses if it is the name of a site, or an empty non-terminal with hosts below it (RFC 8020).
	exists := host == "" && len(sources) > 0
	for _, g := range sources {
		for h := range g.hosts {
			if h.Name == host {
				addrs = append(addrs, h.Addr)
			}
			exists = exists || strings.HasSuffix(h.Name, "."+host)
		}
	}
	if len(addrs) == 0 {
		a := s.answerUnpublished(ctx, q, sources, complete)
		if exists && a.rcode == dns.RcodeNameError {
			a.rcode = dns.RcodeSuccess
		}
		return a
	}
	var a answer
	slices.SortFunc(addrs, netip.Addr.Compare)
	for _, addr := range slices.Compact(addrs) {
		if rr := addressRecord(q.name, addr, ttl); q.wants(rr.Header().Rrtype) {
			a.records = append(a.records, rr)
		}
	}
	return a
}

// answerReverse answers a question in a reverse zone of the mesh. Only the site to which an address is routed can name the address.
func (s *Service) answerReverse(ctx context.Context, q question) answer {
	p, exact := parseReverse(q.name)
	if exact && !p.IsSingleIP() { // The name stands for a whole prefix, as 2.1.10.in-addr.arpa does.
		return apex(q)
	}
	owner, known := s.ownerOf(p.Addr())
	if !exact || !known {
		return nameError
	}
	gateways := s.siteGateways(label(owner))
	if len(gateways) == 0 || !gateways[0].Chain.Delegation.SameOrganisation(owner.Chain.Delegation) {
		return nameError // The site has no zone, for example because a site of another organisation owns its label.
	}
	sources, complete := s.loadZones(ctx, gateways)
	// Of several names, the first with the fewest labels wins, because hosts files list nas.lan before nas.
	name := ""
	for _, g := range sources {
		for h := range g.hosts {
			if h.Addr == p.Addr() && (name == "" || strings.Count(h.Name, ".") < strings.Count(name, ".")) {
				name = h.Name
			}
		}
	}
	switch {
	case name == "":
		return s.answerUnpublished(ctx, q, sources, complete)
	case !q.wants(dns.TypePTR):
		return answer{} // The name exists, but has no record of that type.
	}
	return answer{records: []dns.RR{&dns.PTR{Hdr: header(q.name, dns.TypePTR, ttl), Ptr: name + "." + s.origin(owner)}}}
}

// ownerOf returns the gateway to which an address is routed.
func (s *Service) ownerOf(a netip.Addr) (*record.Record, bool) {
	switch id, routed := s.cfg.Routes.Owner(a); {
	case !routed:
		return nil, false
	case id == s.cfg.Self.ID:
		return s.self(), true
	default:
		return s.cfg.Registry.Get(id)
	}
}

// answerUnpublished answers for a name of a site that none of the site's zones has. It asks the site's DNS server, if there
// is such a server. Otherwise the name does not exist. complete says that all zones are current. If they are not, a
// missing zone may have the name, so the answer is SERVFAIL.
func (s *Service) answerUnpublished(ctx context.Context, q question, sources []source, complete bool) answer {
	var withServer []*record.Record
	for _, g := range sources {
		if g.zone.Server {
			withServer = append(withServer, g.Record)
		}
	}
	if len(withServer) > 0 {
		a := s.askSite(ctx, q, s.meshAuthorityOf(q.name), withServer)
		if isFinal(a.rcode) || a.failure != serverRefuses { // a server that refuses the zone adds no names
			return a
		}
	}
	if !complete {
		return serverFailure
	}
	return nameError
}
