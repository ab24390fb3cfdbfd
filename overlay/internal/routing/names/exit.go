package names

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// answerAsExit resolves an other name for a member that uses this gateway as its exit. routes are the private networks
// that the member claims to reach by itself.
//
// The upstream servers may be those of the LAN, and know internal names and addresses that the member must not learn.
// So the answer keeps only names that the public DNS could have. It keeps only addresses that the member can reach: on
// the internet, through the mesh, or by its own routes.
func (s *Service) answerAsExit(ctx context.Context, from trust.GatewayID, q question, routes []netip.Prefix) answer {
	member, ok := s.cfg.Registry.Get(from)
	if !ok || !s.cfg.ACL.PermitsInternet(member) || s.withholds(from, q.name) {
		s.cfg.Report.Count("dns.client-refused")
		return refused
	}
	a := nameError // A private name does not exist, as in the public DNS.
	if !isPrivateName(q.name) {
		a = s.askUpstream(ctx, q)
	}
	a.keep(func(name string) bool { return !isPrivateName(name) && !s.withholds(from, name) })
	hidden := func(addr netip.Addr) bool {
		if s.reveals(member, addr) {
			return false
		}
		reachesByItself := slices.ContainsFunc(routes, func(p netip.Prefix) bool {
			return p.Contains(addr) && isPublished(addr, s.cfg.Routes.Site(), s.upstream())
		})
		return !reachesByItself
	}
	a.records = slices.DeleteFunc(a.records, func(rr dns.RR) bool {
		remove := slices.ContainsFunc(addressesIn(rr), hidden)
		if remove {
			s.cfg.Report.Count("dns.address-withheld")
		}
		return remove
	})
	if isFinal(a.rcode) && len(a.all()) == 0 { // A negative answer needs an SOA record to be cached.
		a.authority = []dns.RR{soa(q.name)}
	}
	return a
}

// withholds reports whether a name lies in a domain or reverse zone of this site that this gateway does not serve to a member.
func (s *Service) withholds(from trust.GatewayID, name string) bool {
	if p, _ := parseReverse(name); p.IsValid() && holds(s.self(), p.Addr()) && !s.cfg.ACL.PermitsQuery(from) {
		return true
	}
	contains := func(domain string) bool { return dns.IsSubDomain(domain+".", name) }
	inOwnDomain := slices.ContainsFunc(s.cfg.Self.Certificate().Domains, contains) ||
		slices.ContainsFunc(s.currentSettings().Domains, contains)
	if !inOwnDomain {
		return false
	}
	servedToMember := withinAny(name, s.servedDomains()) && s.cfg.ACL.PermitsQuery(from)
	return !servedToMember
}

// isPrivateName reports whether a name lies in a private domain, or in a reverse zone without addresses of the internet.
func isPrivateName(name string) bool {
	p, _ := parseReverse(name)
	isPrivateReverse := p.IsValid() && !slices.ContainsFunc(site.Internet, p.Overlaps)
	return withinAny(name, privateDomains) || isPrivateReverse
}

// reveals reports whether this exit tells a member an address. It reveals the addresses of the internet and of other
// sites, also while such a site is down. It reveals an address of its own site only if the ACL lets the member reach that
// host. Loopback and unspecified addresses pass too: they say nothing about a network, and block lists answer with
// them (RFC 5782).
func (s *Service) reveals(member *record.Record, addr netip.Addr) bool {
	switch {
	case site.IsInternet(addr), addr.IsLoopback(), addr.IsUnspecified(), holds(member, addr):
		return true
	case holds(s.self(), addr):
		return s.cfg.ACL.PermitsHost(member, addr)
	}
	holders := s.cfg.Registry.Find(func(r *record.Record) bool { return holds(r, addr) })
	return slices.ContainsFunc(holders, s.cfg.Registry.IsMember) || s.inMesh(addr)
}

// addressesIn returns the addresses of a record, including hints (RFC 9460, section 7.3).
func addressesIn(rr dns.RR) (addrs []netip.Addr) {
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
	for _, ip := range ips {
		addr, _ := netip.AddrFromSlice(ip)
		addrs = append(addrs, addr.Unmap())
	}
	return addrs
}
