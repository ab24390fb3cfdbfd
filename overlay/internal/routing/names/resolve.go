package names

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

const (
	// ttl is how many seconds resolvers keep an answer, and negativeTTL that a name does not exist (RFC 2308).
	ttl         = 30
	negativeTTL = 5
)

// The errors of Lookup.
var (
	ErrNotFound    = errors.New("no site publishes this name")
	ErrUnavailable = errors.New("the names of its site cannot be fetched: its gateway or its DNS server does not answer")
)

// answer is the result of a question, with the addresses of the mesh.
type answer struct {
	rcode   int
	records []dns.RR
}

// InDomain reports whether a name in lower case, without the final dot, lies below MESH.internal.
func (s *Service) InDomain(name string) bool { return strings.HasSuffix(name+".", "."+s.domain) }

// Lookup returns the addresses that a name for which InDomain is true has in the mesh, IPv4 first.
func (s *Service) Lookup(ctx context.Context, name string) (addrs []netip.Addr, _ error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	err := ErrNotFound
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA} {
		a := s.forward(ctx, dns.Question{Name: name + ".", Qtype: kind, Qclass: dns.ClassINET})
		if a.rcode == dns.RcodeServerFailure {
			err = ErrUnavailable
		}
		for _, rr := range a.records {
			if addr, ok := addressOf(rr); ok {
				addrs = append(addrs, addr)
			}
		}
	}
	if len(addrs) == 0 {
		return nil, err
	}
	return addrs, nil
}

// forward answers a question for MESH.internal or a name below it, in lower case.
func (s *Service) forward(ctx context.Context, q dns.Question) answer {
	if q.Name == s.domain {
		if q.Qtype == dns.TypeSOA {
			return answer{records: []dns.RR{s.soa(s.domain)}}
		}
		return answer{}
	}
	relative := strings.TrimSuffix(q.Name, "."+s.domain)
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
		if rr := addressRecord(q.Name, addr, ttl); q.Qtype == rr.Header().Rrtype || q.Qtype == dns.TypeANY {
			a.records = append(a.records, rr)
		}
	}
	return a
}

// reverse answers a question for the reverse name of an address of the mesh. Only the site to which the address is
// routed can name it.
func (s *Service) reverse(ctx context.Context, q dns.Question, addr netip.Addr) answer {
	id, routed := s.cfg.Routes.Owner(addr)
	owner, known := s.cfg.Registry.Get(id)
	if id == s.cfg.Self.ID {
		owner, known = s.self(), true
	}
	if !routed || !known {
		return answer{rcode: dns.RcodeRefused}
	}
	gateways := s.site(label(owner))
	if len(gateways) == 0 || !gateways[0].Chain.Delegation.Kin(owner.Chain.Delegation) {
		return answer{rcode: dns.RcodeNameError}
	}
	sources, complete := s.load(ctx, gateways)
	name := "" // the first of those with the fewest labels: hosts files list nas.lan before nas
	for _, g := range sources {
		for h := range g.hosts {
			if h.Addr == addr && (name == "" || strings.Count(h.Name, ".") < strings.Count(name, ".")) {
				name = h.Name
			}
		}
	}
	switch {
	case name == "":
		return s.unlisted(ctx, q, sources, complete)
	case q.Qtype != dns.TypePTR && q.Qtype != dns.TypeANY:
		return answer{}
	}
	return answer{records: []dns.RR{&dns.PTR{Hdr: header(q.Name, dns.TypePTR, ttl), Ptr: name + "." + s.origin(owner)}}}
}

// unlisted answers for a name that is in no zone of a site.
func (s *Service) unlisted(ctx context.Context, q dns.Question, sources []source, complete bool) answer {
	servers := slices.DeleteFunc(slices.Clone(sources), func(g source) bool { return !g.zone.Server })
	switch {
	case len(servers) > 0:
		return s.delegate(ctx, q, servers)
	case !complete:
		return answer{rcode: dns.RcodeServerFailure}
	}
	return answer{rcode: dns.RcodeNameError}
}

func header(name string, kind uint16, seconds uint32) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: seconds}
}

// soa carries the TTL of negative answers. No secondary server reads its other numbers.
func (s *Service) soa(zone string) dns.RR {
	return &dns.SOA{
		Hdr: header(zone, dns.TypeSOA, negativeTTL), Ns: s.domain, Mbox: "nobody.invalid.",
		Serial: 1, Refresh: ttl, Retry: ttl, Expire: ttl, Minttl: negativeTTL,
	}
}

func addressRecord(name string, a netip.Addr, seconds uint32) dns.RR {
	if a.Is4() {
		return &dns.A{Hdr: header(name, dns.TypeA, seconds), A: a.AsSlice()}
	}
	return &dns.AAAA{Hdr: header(name, dns.TypeAAAA, seconds), AAAA: a.AsSlice()}
}

// addressOf returns the address of an A or AAAA record. It is invalid if the record has no data.
func addressOf(rr dns.RR) (a netip.Addr, isAddress bool) {
	switch rr := rr.(type) {
	case *dns.A:
		a, _ = netip.AddrFromSlice(rr.A.To4())
	case *dns.AAAA:
		a, _ = netip.AddrFromSlice(rr.AAAA)
	default:
		return a, false
	}
	return a, true
}

// translate applies a prefix mapping to the address records, and gives the records for the name from the name to.
func translate(records []dns.RR, mapping func(netip.Addr) netip.Addr, from, to string) {
	for i, rr := range records {
		h := rr.Header()
		if strings.EqualFold(h.Name, from) {
			h.Name = to
		}
		if a, _ := addressOf(rr); a.IsValid() {
			records[i] = addressRecord(h.Name, mapping(a), h.Ttl)
		}
	}
}
