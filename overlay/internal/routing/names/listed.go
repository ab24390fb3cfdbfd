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
	// ttl is how many seconds resolvers keep a name of the mesh, and negativeTTL that it does not exist (RFC 2308).
	ttl         = 30
	negativeTTL = 5
)

// listed answers a question for MESH.internal or a name below it.
func (s *Service) listed(ctx context.Context, q question) answer {
	if q.name == s.domain {
		return apex(q)
	}
	relative := strings.TrimSuffix(q.name, "."+s.domain)
	dot := strings.LastIndexByte(relative, '.')
	host := relative[:max(dot, 0)]
	sources, complete := s.load(ctx, s.site(relative[dot+1:]))
	var addrs []netip.Addr
	exists := host == "" && len(sources) > 0 // also as an empty non-terminal (RFC 8020)
	for _, g := range sources {
		for h := range g.hosts {
			if h.Name == host {
				addrs = append(addrs, h.Addr)
			}
			exists = exists || strings.HasSuffix(h.Name, "."+host)
		}
	}
	if len(addrs) == 0 {
		a := s.unlisted(ctx, q, sources, complete)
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

// reverse answers a question in a reverse zone of the mesh. Only the site to which an address is routed can name it.
func (s *Service) reverse(ctx context.Context, q question) answer {
	p, exact := parseReverse(q.name)
	if exact && !p.IsSingleIP() {
		return apex(q)
	}
	owner, known := s.ownerOf(p.Addr())
	if !exact || !known {
		return nameError
	}
	gateways := s.site(label(owner))
	if len(gateways) == 0 || !gateways[0].Chain.Delegation.Kin(owner.Chain.Delegation) {
		return nameError
	}
	sources, complete := s.load(ctx, gateways)
	name := "" // the first of those with the fewest labels: hosts files list nas.lan before nas
	for _, g := range sources {
		for h := range g.hosts {
			if h.Addr == p.Addr() && (name == "" || strings.Count(h.Name, ".") < strings.Count(name, ".")) {
				name = h.Name
			}
		}
	}
	switch {
	case name == "":
		return s.unlisted(ctx, q, sources, complete)
	case !q.wants(dns.TypePTR):
		return answer{}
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

// unlisted answers for a name that is in no zone of a site.
func (s *Service) unlisted(ctx context.Context, q question, sources []source, complete bool) answer {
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
