package names

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// An issuer can grant a DNS domain, such as corp.example, to any site. That site would then get the queries for the
// domain, so each gateway decides for itself which grants it follows. A domain of another site must pass three tests:
//
//  1. This gateway's accept list has the domain. Without a list, all domains pass, except that a gateway with
//     Config.Strict refuses public domains and those that overlap the host's search list.
//  2. If the site is of another organisation, the imports in the signed policy of this gateway's organisation have the domain.
//  3. The domain does not lie within a domain of an organisation with a better claim (see claim and resolveConflict).

// Domain is a DNS domain that an issuer has granted to a site. JSON-stable.
type Domain struct {
	Name    string `json:"name"`
	Refused string `json:"refused,omitempty"` // why this gateway does not send its queries to the site
}

// CheckDomain returns an error if name is not valid as a domain in a certificate.
func CheckDomain(name string) error {
	if wire.CheckName(name) != nil {
		return fmt.Errorf("domain %.70q: want up to 63 lower-case letters, digits and hyphens, in labels joined by dots", name)
	}
	return nil
}

// privateDomains do not exist in the public DNS: those of RFC 6762, appendix G, and of RFC 6761 and RFC 8375.
var privateDomains = []string{"internal.", "intranet.", "private.", "corp.", "home.", "lan.", "local.", "test.", "home.arpa."}

// domainTable says which sites answer for a granted domain. It is immutable. Its names have the final dot.
type domainTable struct {
	version domainVersion
	holders map[string][]*record.Record // for each domain in use, the gateways that answer; those of this site come first
	granted map[site.ID][]Domain        // for each site, all of its domains, including the refused domains
}

// domainVersion identifies the inputs of a domainTable.
type domainVersion struct {
	records  [32]byte // the summary of the registry
	self     *trust.Certificate
	settings uint64 // Service.changes
	policy   *policydb.Policy
}

// longest returns the longest domain that contains a name, or "".
func (t *domainTable) longest(name string) string {
	if len(t.holders) == 0 {
		return ""
	}
	for at, end := 0, false; !end; at, end = dns.NextLabel(name, at) {
		if t.holders[name[at:]] != nil {
			return name[at:]
		}
	}
	return ""
}

// belongsTo reports whether the site of a gateway answers for a name.
func (t *domainTable) belongsTo(g *record.Record, name string) bool {
	return slices.ContainsFunc(t.holders[t.longest(name)], func(r *record.Record) bool { return peers.SameSite(r.Chain, g.Chain) })
}

func withinAny(name string, domains []string) bool {
	return slices.ContainsFunc(domains, func(domain string) bool { return dns.IsSubDomain(domain, name) })
}

// SetImports replaces the accept list.
func (s *Service) SetImports(accept []meshtypes.Import) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.accept = slices.Clone(accept)
	s.changedLocked()
}

// Domains returns the domains for which other sites answer, sorted and without the final dot.
func (s *Service) Domains() (domains []string) {
	t := s.domains()
	elsewhere := func(r *record.Record) bool { return !peers.SameSite(r.Chain, s.cfg.Self.Chain()) }
	for _, domain := range slices.Sorted(maps.Keys(t.holders)) {
		if slices.ContainsFunc(t.holders[domain], elsewhere) {
			domains = append(domains, strings.TrimSuffix(domain, "."))
		}
	}
	return domains
}

// servedDomains returns the granted domains for which this gateway asks the DNS server of its site, with the final dot.
// If the settings list domains, only those are served. A strict gateway without such a list serves no domain, so that no
// issuer can open further names of the site to the mesh.
func (s *Service) servedDomains() (domains []string) {
	listed := s.currentSettings().Domains
	servesAll := len(listed) == 0 && !s.cfg.Strict
	for _, domain := range s.cfg.Self.Certificate().Domains {
		if servesAll || slices.Contains(listed, domain) {
			domains = append(domains, domain+".")
		}
	}
	return domains
}

// domains returns the current domainTable, and rebuilds the table if one of its inputs has changed.
func (s *Service) domains() *domainTable {
	version := domainVersion{s.cfg.Registry.Summary(), s.cfg.Self.Certificate(), s.changes.Load(), s.cfg.Policies.Current()}
	t := s.table.Load()
	if t == nil || t.version != version {
		t = s.buildDomains(version)
		s.table.Store(t)
	}
	return t
}

// buildDomains applies the three tests to each granted domain, and reports conflicts. It visits the
// best claim first, so a domain that is in the table already wins a conflict. Package engine does the same for prefixes.
func (s *Service) buildDomains(version domainVersion) *domainTable {
	t := &domainTable{version, make(map[string][]*record.Record), make(map[site.ID][]Domain)}
	self := s.self()
	gateways := s.gatewaysByClaim(self)
	s.mu.Lock()
	filter := domainFilter{accept: s.accept, strict: s.cfg.Strict}
	s.mu.Unlock()
	if len(gateways) > 0 {
		filter.search = s.resolverConfig().Search
	}
	declared := s.declaredImports() // nil: the organisation's policy does not limit the imports
	var conflicts []string
	for _, r := range gateways {
		org := s.cfg.Registry.OrganisationOf(r)
		ownSite := peers.SameSite(r.Chain, self.Chain)
		for _, granted := range r.Chain.Certificate.Domains {
			accepted := []string{granted + "."} // the parts of the domain that have passed the filters
			refusal := ""
			// The domains of this site skip the accept list, except those that a strict gateway does not serve.
			skipsFilter := ownSite && (!s.cfg.Strict || slices.Contains(s.servedDomains(), granted+"."))
			if !skipsFilter {
				accepted, refusal = filter.accepted(org, granted+".")
			}
			if declared != nil && refusal == "" && !s.cfg.Registry.SameOrganisation(r) {
				accepted, refusal = declared.narrow(org, accepted)
			}
			for _, domain := range accepted {
				if conflict := s.resolveConflict(t, filter, org, domain); conflict != "" {
					refusal = conflict
					conflicts = append(conflicts, fmt.Sprintf("%s of organisation %s is not used, because %s", granted, org, refusal))
					continue
				}
				t.holders[domain] = append(t.holders[domain], r)
			}
			id := site.Of(r.Chain)
			if d := (Domain{granted, refusal}); !slices.Contains(t.granted[id], d) {
				t.granted[id] = append(t.granted[id], d)
			}
		}
	}
	s.cfg.Report.Set(check.DomainConflict,
		summarise("", conflicts, "let an issuer withdraw one of the grants, or list the domain with its organisation in accept")...)
	return t
}

// gatewaysByClaim returns the members that are granted domains, the best claim first. self is the result of Service.self.
func (s *Service) gatewaysByClaim(self *record.Record) []*record.Record {
	others := slices.DeleteFunc(s.cfg.Registry.All(), s.isSelf)
	gateways := slices.DeleteFunc(append([]*record.Record{self}, others...), func(r *record.Record) bool {
		return len(r.Chain.Certificate.Domains) == 0 || !s.cfg.Registry.IsMember(r)
	})
	slices.SortStableFunc(gateways, func(a, b *record.Record) int { return slices.Compare(s.claim(a), s.claim(b)) })
	return gateways
}

// resolveConflict returns why a domain of org cannot be added to t, or "" if it can.
//
// If the domain lies within a domain of another organisation in t, that organisation has the better claim and wins.
// The exception is an accept list whose entry for org is more specific than any entry for the other organisation. The
// holders that t has for exactly that domain are then removed.
func (s *Service) resolveConflict(t *domainTable, filter domainFilter, org, domain string) (refusal string) {
	enclosing := t.longest(domain)
	if enclosing == "" {
		return ""
	}
	rival := s.cfg.Registry.OrganisationOf(t.holders[enclosing][0])
	if rival == org {
		return ""
	}
	if filter.pinned(org, domain) <= filter.pinned(rival, domain) {
		return fmt.Sprintf("it lies within %s of organisation %s", strings.TrimSuffix(enclosing, "."), rival)
	}
	delete(t.holders, domain)
	return ""
}

// claim returns the sort key of a gateway that is granted domains; the lower key is the better claim. The order is:
//
//  1. this site
//  2. this organisation
//  3. the organisation that founded the mesh, whose delegations (issuer certificates) have no organisation name
//  4. the other organisations, by the number of their delegation
func (s *Service) claim(r *record.Record) []uint64 {
	switch {
	case peers.SameSite(r.Chain, s.cfg.Self.Chain()):
		return []uint64{0}
	case s.cfg.Registry.SameOrganisation(r):
		return []uint64{1}
	}
	hasName := min(uint64(len(r.Chain.Delegation.Organisation)), 1) // 0 for the founding organisation, and otherwise 1
	return []uint64{2, hasName, uint64(r.Chain.Delegation.Number)}
}

// checkDomains warns of this gateway's domains that other sites cannot resolve.
func (s *Service) checkDomains() {
	var found []finding.Finding
	settings := s.currentSettings()
	granted := s.cfg.Self.Certificate().Domains
	served := s.servedDomains()
	if len(served) > 0 && len(serversOf(settings)) == 0 {
		found = append(found, finding.Finding{
			Cause: "queries for " + strings.Join(granted, ", ") + " fail at this gateway, which knows no DNS server for them",
			Fix:   "set dns.server to the DNS server of this site",
		})
	}
	for _, domain := range granted {
		if !slices.Contains(served, domain+".") {
			found = append(found, finding.Finding{
				Note: true, Cause: "this gateway is granted the domain " + domain + ", and refuses queries for it", Fix: "to answer them, list the domain in dns.domains",
			})
		}
	}
	for _, domain := range settings.Domains {
		if !slices.Contains(granted, domain) {
			found = append(found, finding.Finding{
				Cause: "dns.domains lists " + domain + ", which this gateway is not granted",
				Fix:   fmt.Sprintf("on an issuer: meshd grants add %s --domain %s", s.cfg.Self.Certificate().Gateway, domain),
			})
		}
	}
	s.cfg.Report.Set(check.DNSDomain, found...)
}

// domainFilter says which domains of other sites this gateway imports.
type domainFilter struct {
	accept []meshtypes.Import // if the list is not empty, it alone decides
	strict bool               // without an accept list, refuse the domains that have a risk
	search []string           // the search list of this host
}

// accepted returns the parts of an organisation's domain that are imported, or why there are none.
func (f domainFilter) accepted(org, domain string) (parts []string, refusal string) {
	if len(f.accept) == 0 {
		if risk := f.risk(domain); f.strict && risk != "" {
			return nil, fmt.Sprintf("it %s, which strict imports only with an accept list", risk)
		}
		return []string{domain}, ""
	}
	if f.lists(org, domain) {
		return []string{domain}, ""
	}
	for _, i := range f.accept { // The list may have subdomains of the domain.
		part := i.Domain + "."
		isSubdomain := i.Domain != "" && dns.IsSubDomain(domain, part)
		if isSubdomain && f.lists(org, part) && !slices.Contains(parts, part) {
			parts = append(parts, part)
		}
	}
	if len(parts) == 0 {
		return nil, "it is not within the accept list"
	}
	return parts, ""
}

// declaredImports returns a filter for the imports that the organisation's signed policy declares. It returns nil if the
// policy declares none, which means that all domains are imported.
func (s *Service) declaredImports() *domainFilter {
	b := s.cfg.Policies.Boundary()
	if b == nil || b.Imports == nil {
		return nil
	}
	f := &domainFilter{accept: []meshtypes.Import{{}}} // The blank entry matches no domain. An empty list would accept all domains.
	f.accept = append(f.accept, b.Imports...)
	return f
}

// narrow returns the parts of some domains that the filter of declaredImports accepts, or why there are none.
func (f domainFilter) narrow(org string, domains []string) (parts []string, refusal string) {
	for _, domain := range domains {
		accepted, _ := f.accepted(org, domain)
		parts = append(parts, accepted...)
	}
	if len(parts) == 0 {
		return nil, "it is not within the imports of the organisation"
	}
	return parts, ""
}

// lists reports whether an entry of the accept list contains a domain, and accepts the domain from org.
func (f domainFilter) lists(org, domain string) bool {
	return slices.ContainsFunc(f.accept, func(i meshtypes.Import) bool {
		return i.Domain != "" && dns.IsSubDomain(i.Domain+".", domain) && (i.From == "" || i.From == org)
	})
}

// pinned returns the length of the longest entry of the accept list that contains a domain and names org explicitly.
// It returns 0 without such an entry.
func (f domainFilter) pinned(org, domain string) (length int) {
	for _, i := range f.accept {
		if i.From == org && dns.IsSubDomain(i.Domain+".", domain) {
			length = max(length, len(i.Domain))
		}
	}
	return length
}

// risk says why a domain may take queries that are not meant for the mesh, or returns "". A domain is risky if it
// overlaps a search domain of this host, or if it could exist in the public DNS.
func (f domainFilter) risk(domain string) string {
	i := slices.IndexFunc(f.search, func(search string) bool {
		return search != "." && (dns.IsSubDomain(domain, dns.Fqdn(search)) || dns.IsSubDomain(dns.Fqdn(search), domain))
	})
	switch {
	case len(f.accept) > 0: // The operator has chosen the domains.
	case i >= 0:
		return fmt.Sprintf("overlaps %s, a search domain of this host", f.search[i])
	case !withinAny(domain, privateDomains):
		return "is a public domain"
	}
	return ""
}
