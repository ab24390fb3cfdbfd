package names

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// answerAsExit resolves an other name for a member. The upstream servers may be those of the LAN, so the answer is
// reduced to what the public DNS could have.
func (s *Service) answerAsExit(ctx context.Context, from trust.GatewayID, q question) answer {
	if r, ok := s.cfg.Registry.Get(from); !ok || !s.cfg.ACL.PermitsInternet(r) || s.withholds(q.name) {
		s.cfg.Report.Count("dns.client-refused")
		return refused
	}
	a := nameError
	if !isPrivateName(q.name) {
		a = s.askUpstream(ctx, q)
	}
	a.keep(func(name string) bool { return !isPrivateName(name) && !s.withholds(name) })
	if a.records = slices.DeleteFunc(a.records, hasPrivateAddress); isFinal(a.rcode) && len(a.all()) == 0 {
		a.authority = []dns.RR{soa(q.name)}
	}
	return a
}

// withholds reports whether a name lies in a domain of this site that this gateway does not serve to the mesh.
func (s *Service) withholds(name string) bool {
	contains := func(domain string) bool { return dns.IsSubDomain(domain+".", name) }
	own := slices.ContainsFunc(s.cfg.Self.Certificate().Domains, contains) || slices.ContainsFunc(s.current().Domains, contains)
	return own && !withinAny(name, s.served())
}

// isPrivateName reports whether a name lies in a private domain, or in a reverse zone without addresses of the internet.
func isPrivateName(name string) bool {
	p, _ := parseReverse(name)
	return withinAny(name, privateDomains) || p.IsValid() && !slices.ContainsFunc(site.Internet, p.Overlaps)
}

// hasPrivateAddress reports whether a record has an address outside the internet, also as a hint (RFC 9460, section 7.3).
// Loopback and unspecified addresses say nothing about a network, and block lists answer with them (RFC 5782).
func hasPrivateAddress(rr dns.RR) bool {
	var ips []net.IP
	var parameters []dns.SVCBKeyValue
	switch rr := rr.(type) {
	case *dns.A:
		ips = append(ips, rr.A)
	case *dns.AAAA:
		ips = append(ips, rr.AAAA)
	case *dns.SVCB:
		parameters = rr.Value
	case *dns.HTTPS:
		parameters = rr.Value
	}
	for _, p := range parameters {
		switch p := p.(type) {
		case *dns.SVCBIPv4Hint:
			ips = append(ips, p.Hint...)
		case *dns.SVCBIPv6Hint:
			ips = append(ips, p.Hint...)
		}
	}
	return slices.ContainsFunc(ips, func(ip net.IP) bool {
		addr, _ := netip.AddrFromSlice(ip)
		return !site.IsInternet(addr.Unmap()) && !ip.IsLoopback() && !ip.IsUnspecified()
	})
}
