package names

import (
	"context"
	"errors"
	"net/netip"
	"strings"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// maxAliases is the length of the longest chain of CNAME records, as max-query-restarts in unbound.conf(5).
const maxAliases = 11

// The errors of Lookup.
var (
	ErrNotFound    = errors.New("no site publishes this name")
	ErrUnavailable = errors.New("the names of its site cannot be fetched: its gateway or its DNS server does not answer, or that gateway is strict and this member ephemeral")
)

// scope says which other names, those outside the mesh and the granted domains, a client may resolve.
type scope int

const (
	noOtherNames  scope = iota
	publicNames         // those that the public DNS could have, and those to which a CNAME record of the mesh leads
	allOtherNames       // the gateway is the client's resolver
)

// zoneKind says who answers for a name.
type zoneKind int

const (
	otherZone   zoneKind = iota // the upstream servers, or the exit node
	siteZone                    // SITE.MESH.internal, or MESH.internal itself
	reverseZone                 // of addresses of the mesh
	grantedZone                 // the DNS servers of the sites with the domain
)

// authority is the zone of a name. Comparable.
type authority struct {
	kind zoneKind
	zone string
}

// grantedDomain is empty for all other kinds of zone.
func (at authority) grantedDomain() string {
	if at.kind != grantedZone {
		return ""
	}
	return at.zone
}

// authorityOf returns the zone of a name in lower case. No granted domain overrides MESH.internal, or the reverse names
// of another organisation's addresses.
func (s *Service) authorityOf(name string) authority {
	at := s.meshAuthorityOf(name)
	if at.kind == siteZone {
		return at
	}
	table := s.domains()
	domain := table.longest(name)
	if domain == "" || at.kind == reverseZone && !s.mayName(table.holders[domain][0], name) {
		return at
	}
	return authority{grantedZone, domain}
}

// mayName reports whether a reverse name of the mesh is that of an address of a gateway's organisation.
func (s *Service) mayName(g *record.Record, name string) bool {
	p, _ := parseReverse(name)
	owner, known := s.ownerOf(p.Addr())
	if !known {
		owner = s.self()
	}
	return owner.Chain.Delegation.Kin(g.Chain.Delegation)
}

// meshAuthorityOf is authorityOf without the granted domains.
func (s *Service) meshAuthorityOf(name string) authority {
	if dns.IsSubDomain(s.domain, name) {
		start, _ := dns.PrevLabel(name, dns.CountLabel(s.domain)+1)
		return authority{siteZone, name[start:]}
	}
	if p, _ := parseReverse(name); p.IsValid() && s.inMesh(p.Addr()) && s.inMesh(cidr.Last(p)) {
		return authority{reverseZone, reverseApex(p)}
	}
	return authority{otherZone, "."}
}

func (s *Service) inMesh(a netip.Addr) bool {
	_, routed := s.cfg.Routes.Owner(a)
	return routed || s.cfg.Self.Block.Contains(a)
}

// Resolves reports whether Lookup answers for a name in lower case, without the final dot: it lies below MESH.internal or
// in a granted domain, or it has a dot and this gateway has an exit node. An IP address is not a name.
func (s *Service) Resolves(name string) bool {
	if _, err := netip.ParseAddr(name); err == nil {
		return false
	}
	_, valid := dns.IsDomainName(name)
	return valid && (s.authorityOf(name+".").kind != otherZone || s.cfg.ExitNode != "" && strings.Contains(name, "."))
}

// Lookup returns the addresses that a name for which Resolves is true has in the mesh, IPv4 first.
func (s *Service) Lookup(ctx context.Context, name string) (addrs []netip.Addr, _ error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	err, may := ErrNotFound, noOtherNames
	if s.cfg.ExitNode != "" {
		may = allOtherNames
	}
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA} {
		a := s.resolve(ctx, question{name: name + ".", kind: kind}, may)
		if a.rcode == dns.RcodeServerFailure && !errors.Is(err, ErrUnavailable) {
			err = a.unavailable()
		}
		for _, rr := range a.records {
			if addr := addressOf(rr); addr.IsValid() {
				addrs = append(addrs, addr)
			}
		}
	}
	if len(addrs) == 0 {
		return nil, err
	}
	return addrs, nil
}

// resolve answers a question, and follows CNAME records (RFC 1034, section 4.3.2). Each record comes from the authority
// of its name, so no server answers for the target of an alias in another zone.
func (s *Service) resolve(ctx context.Context, q question, may scope) (result answer) {
	for aliases := 0; ; {
		s.find(ctx, strings.TrimSuffix(q.name, "."))
		at := s.authorityOf(q.name)
		switch {
		case at.kind != otherZone || may == allOtherNames:
		case may == publicNames && !isPrivateName(q.name) && len(s.upstream()) > 0:
		case aliases == 0:
			return refused
		case may == noOtherNames:
			return result
		}
		a := s.ask(ctx, q, at)
		if !isFinal(a.rcode) {
			return answer{rcode: a.rcode, findings: a.findings}
		}
		a.keep(func(name string) bool { return s.authorityOf(name) == at })
		result.records = append(result.records, a.records...)
		end := q.name
		for ; !q.wants(dns.TypeCNAME) && a.alias(end) != ""; end = a.alias(end) {
			if aliases++; aliases > maxAliases {
				s.cfg.Report.Count("dns.alias-loop")
				return serverFailure
			}
		}
		recursed := at.kind == otherZone && s.authorityOf(end) == at
		if end != q.name && !a.has(end, q.kind) && !recursed {
			q.name = end
			continue
		}
		result.rcode = a.rcode
		result.authority = s.withSOA(q, at, a).authority
		return result
	}
}

// withSOA adds an SOA record to a negative answer that has none, so that the answer can be cached. A client that asks for the
// SOA record in a granted domain is looking for the server for a dynamic update, and gets only what that server says.
func (s *Service) withSOA(q question, at authority, a answer) answer {
	seeksPrimary := at.kind == grantedZone && q.kind == dns.TypeSOA
	if len(a.records) == 0 && !a.hasSOA() && at.kind != otherZone && !seeksPrimary {
		a.authority = append(a.authority, soa(s.apexOf(at)))
	}
	return a
}

func (s *Service) find(ctx context.Context, host string) {
	if s.cfg.Find != nil {
		s.cfg.Find(ctx, host)
	}
}

// apexOf returns the owner of the SOA record of a zone. The sites share that of MESH.internal.
func (s *Service) apexOf(at authority) string {
	if at.kind == siteZone {
		return s.domain
	}
	return at.zone
}

// ask has a question answered by the authority of its name.
func (s *Service) ask(ctx context.Context, q question, at authority) answer {
	switch at.kind {
	case siteZone:
		return s.listed(ctx, q)
	case reverseZone:
		return s.reverse(ctx, q)
	case grantedZone:
		return s.askGranted(ctx, q, at)
	}
	if s.cfg.ExitNode == "" {
		return s.askUpstream(ctx, q)
	}
	_, name := s.exitSite(s.activeExitNode())
	s.find(ctx, name)
	return s.askSite(ctx, q, at, s.exitGateways())
}

// askGranted asks the sites that are granted a domain. An address for which their servers have no name keeps the name
// that its own site gives it.
func (s *Service) askGranted(ctx context.Context, q question, at authority) answer {
	a := s.askSite(ctx, q, at, s.domains().holders[at.zone])
	if len(a.records) == 0 && q.kind == dns.TypePTR && s.meshAuthorityOf(q.name).kind == reverseZone {
		if published := s.reverse(ctx, q); len(published.records) > 0 {
			return published
		}
	}
	return a
}
