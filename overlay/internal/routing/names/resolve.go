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
	publicNames         // the names that the public DNS could have, and the names to which a CNAME record of the mesh leads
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

// authority is the zone of a name, and says who answers for that zone. Comparable.
type authority struct {
	kind zoneKind
	zone string
}

// grantedDomain returns the zone if it is a granted domain, and "" for all other kinds of zone.
func (at authority) grantedDomain() string {
	if at.kind != grantedZone {
		return ""
	}
	return at.zone
}

// authorityOf returns the zone of a name in lower case. The first match wins:
//
//  1. MESH.internal and the names below it
//  2. the longest granted domain, unless the name is the reverse name of an address of another organisation than the holder's
//  3. the reverse zones of the mesh
//  4. all other names
func (s *Service) authorityOf(name string) authority {
	at := s.meshAuthorityOf(name)
	if at.kind == siteZone {
		return at
	}
	table := s.domains()
	domain := table.longest(name)
	if domain == "" {
		return at
	}
	if at.kind == reverseZone && !s.mayAnswerReverse(table.holders[domain][0], name) {
		return at
	}
	return authority{grantedZone, domain}
}

// mayAnswerReverse reports whether a reverse name of the mesh stands for an address of g's organisation.
// An address without a known owner counts as one of this gateway's organisation.
func (s *Service) mayAnswerReverse(g *record.Record, name string) bool {
	p, _ := parseReverse(name)
	owner, known := s.ownerOf(p.Addr())
	if !known {
		owner = s.self()
	}
	return owner.Chain.Delegation.SameOrganisation(g.Chain.Delegation)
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

// inMesh reports whether an address is routed to a gateway, or lies in the block of overlay addresses.
func (s *Service) inMesh(a netip.Addr) bool {
	_, routed := s.cfg.Routes.Owner(a)
	return routed || s.cfg.Self.Block.Contains(a)
}

// Resolves reports whether Lookup answers for a name, which is in lower case and without the final dot. Lookup answers
// for the names below MESH.internal and in the granted domains. With an exit node, it also answers for any name that has
// a dot. An IP address is not a name.
func (s *Service) Resolves(name string) bool {
	if _, err := netip.ParseAddr(name); err == nil {
		return false
	}
	if _, valid := dns.IsDomainName(name); !valid {
		return false
	}
	if s.authorityOf(name+".").kind != otherZone {
		return true
	}
	return s.cfg.ExitNode != "" && strings.Contains(name, ".")
}

// Lookup returns the addresses that a name for which Resolves is true has in the mesh, IPv4 first.
func (s *Service) Lookup(ctx context.Context, name string) (addrs []netip.Addr, _ error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	err := ErrNotFound // returned if there is no address
	may := noOtherNames
	if s.cfg.ExitNode != "" {
		may = allOtherNames
	}
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA} {
		a := s.resolve(ctx, question{name: name + ".", qtype: kind}, may)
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
	aliases := 0 // the number of CNAME records that were followed
	for {
		s.findPeers(ctx, strings.TrimSuffix(q.name, "."))
		at := s.authorityOf(q.name)
		if at.kind == otherZone && !s.mayAskFor(q.name, may) {
			if aliases == 0 {
				return refused
			}
			if may == noOtherNames {
				return result // The client gets the CNAME records, and resolves their target itself.
			}
			// With publicNames, the client may resolve any name to which an alias leads.
		}
		a := s.ask(ctx, q, at)
		if !isFinal(a.rcode) {
			return answer{rcode: a.rcode, findings: a.findings}
		}
		// Drop the records for which another authority answers.
		a.keep(func(name string) bool { return s.authorityOf(name) == at })
		result.records = append(result.records, a.records...)

		// Follow the chain of aliases as far as this answer has it.
		end := q.name
		for !q.wants(dns.TypeCNAME) && a.alias(end) != "" {
			aliases++
			if aliases > maxAliases {
				s.cfg.Report.Count("dns.alias-loop")
				return serverFailure
			}
			end = a.alias(end)
		}
		// An upstream server follows aliases itself, so its answer for a chain that ends at an other name is complete.
		recursed := at.kind == otherZone && s.authorityOf(end) == at
		if end != q.name && !a.has(end, q.qtype) && !recursed {
			q.name = end // The answer lacks the records of the alias's target, so the target's authority is asked.
			continue
		}
		result.rcode = a.rcode
		result.authority = s.withSOA(q, at, a).authority
		return result
	}
}

// mayAskFor reports whether a client with a scope may ask for an other name directly, without an alias that leads there.
func (s *Service) mayAskFor(name string, may scope) bool {
	if may == publicNames {
		return !isPrivateName(name) && len(s.upstream()) > 0
	}
	return may == allOtherNames
}

// withSOA adds an SOA record to a negative answer that has none, so that the answer can be cached. There are two
// exceptions. The answer for an other name stays as it is. And a client that asks for the SOA record in a granted domain
// is looking for the server for a dynamic update, so it gets only what the site's server says.
func (s *Service) withSOA(q question, at authority, a answer) answer {
	seeksPrimary := at.kind == grantedZone && q.qtype == dns.TypeSOA
	if len(a.records) == 0 && !a.hasSOA() && at.kind != otherZone && !seeksPrimary {
		a.authority = append(a.authority, soa(s.apexOf(at)))
	}
	return a
}

// findPeers lets a leaf open sessions with the gateways for a site or a DNS name. It does nothing on other members.
func (s *Service) findPeers(ctx context.Context, host string) {
	if s.cfg.Find != nil {
		s.cfg.Find(ctx, host)
	}
}

// apexOf returns the owner of the SOA record of a zone. All sites share the SOA record of MESH.internal.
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
		return s.answerMeshName(ctx, q)
	case reverseZone:
		return s.answerReverse(ctx, q)
	case grantedZone:
		return s.askGranted(ctx, q, at)
	}
	if s.cfg.ExitNode == "" {
		return s.askUpstream(ctx, q)
	}
	_, name := s.exitSite(s.activeExitNode())
	s.findPeers(ctx, name)
	return s.askSite(ctx, q, at, s.exitGateways())
}

// askGranted asks the sites that are granted a domain. The domain may be a reverse zone with addresses of the mesh. If
// the servers of those sites have no PTR record for such an address, the name that the address's own site publishes counts.
func (s *Service) askGranted(ctx context.Context, q question, at authority) answer {
	a := s.askSite(ctx, q, at, s.domains().holders[at.zone])
	if len(a.records) == 0 && q.qtype == dns.TypePTR && s.meshAuthorityOf(q.name).kind == reverseZone {
		if published := s.answerReverse(ctx, q); len(published.records) > 0 {
			return published
		}
	}
	return a
}
