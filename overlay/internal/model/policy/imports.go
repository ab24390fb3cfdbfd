package policy

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// imported returns member as the organisation of m sees it: with only the prefixes and domains that an entry of imports
// accepts. As in package engine, a prefix must lie within an entry. Nil imports accept everything, and imports do not
// apply to a member of the same organisation.
func (m Mesh) imported(member Member, imports []meshtypes.Import) Member {
	if imports == nil || member.Organisation == m.Organisation {
		return member
	}
	out := member
	out.Prefixes = cidr.Without(member.Prefixes, member.Granted) // leaves the overlay address, which needs no import
	out.Domains = nil
	for _, i := range imports {
		if !member.is(Who{Organisation: i.From}) {
			continue
		}
		for _, p := range slices.Concat(member.Granted, member.Announced) {
			if i.Prefix.IsValid() && cidr.Covers(i.Prefix, p) {
				out.Prefixes = append(out.Prefixes, p)
			}
		}
		for _, domain := range member.Domains {
			// If one domain lies within the other, the narrower domain is imported.
			if isSubdomain(domain, i.Domain) {
				out.Domains = append(out.Domains, domain)
			} else if isSubdomain(i.Domain, domain) {
				out.Domains = append(out.Domains, i.Domain)
			}
		}
	}
	return out
}

func isSubdomain(name, parent string) bool { return strings.HasSuffix("."+name, "."+parent) }

// CheckImports warns of the entries that import nothing.
func (m Mesh) CheckImports(imports []meshtypes.Import) (warnings []string) {
	for n, i := range imports {
		importsFrom := func(member Member) bool {
			got := m.imported(member, []meshtypes.Import{i})
			importsSomething := len(got.Domains) > 0 || len(cidr.Intersect(got.Prefixes, member.Granted)) > 0
			return member.Organisation != m.Organisation && importsSomething
		}
		inOrganisation := func(member Member) bool { return member.is(Who{Organisation: i.From}) }
		switch {
		case !slices.ContainsFunc(m.Members, inOrganisation):
			warnings = append(warnings,
				fmt.Sprintf("imports[%d]: the mesh has no organisation %s now; meshd organisations lists them", n, i.From))
		case !slices.ContainsFunc(m.Members, importsFrom):
			warnings = append(warnings, fmt.Sprintf("imports[%d]: %s imports nothing from %s now", n, cmp.Or(i.Domain, i.Prefix.String()), cmp.Or(i.From, "other organisations")))
		}
	}
	return warnings
}

// ImportsOf returns the entries that import all that another organisation has now: its address ranges, or else its grants,
// and its domains. The ranges also cover the members that come and go, such as those of a pool.
func (m Mesh) ImportsOf(organisation string) (imports []meshtypes.Import) {
	prefixes := slices.Clone(m.Ranges[organisation])
	var domains []string
	for _, member := range m.Members {
		if member.Organisation == organisation {
			prefixes = append(prefixes, member.Granted...)
			domains = append(domains, member.Domains...)
		}
	}
	for _, p := range cidr.Normalize(prefixes) {
		imports = append(imports, meshtypes.Import{Prefix: p, From: organisation})
	}
	slices.Sort(domains)
	for _, domain := range slices.Compact(domains) {
		imports = append(imports, meshtypes.Import{Domain: domain, From: organisation})
	}
	return imports
}

// OtherOrganisations returns the sorted names of the other organisations that have members.
func (m Mesh) OtherOrganisations() (names []string) {
	for _, member := range m.Members {
		if member.Organisation != m.Organisation {
			names = append(names, member.Organisation)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// MissingImports warns of each organisation that an allow rule admits, and of which imports accept no prefix. The hosts
// of that organisation then cannot connect, because a gateway drops the packets from a prefix that it does not import.
func (m Mesh) MissingImports(rules []Rule, imports []meshtypes.Import) (warnings []string) {
	for _, organisation := range m.OtherOrganisations() {
		var admitted, imported bool
		for _, member := range m.Members {
			if member.Organisation != organisation || len(member.Granted) == 0 {
				continue
			}
			admits := func(r Rule) bool {
				return r.Allow && !r.To.DNS && *r.remote() != Who{} && member.isDestination(*r.remote())
			}
			admitted = admitted || slices.ContainsFunc(rules, admits)
			imported = imported || len(cidr.Intersect(m.imported(member, imports).Prefixes, member.Granted)) > 0
		}
		if !admitted || imported {
			continue
		}
		var entries []string
		for _, i := range m.ImportsOf(organisation) {
			if i.Prefix.IsValid() {
				entries = append(entries, fmt.Sprintf("{prefix: %v, from: %s}", i.Prefix, i.From))
			}
		}
		warnings = append(warnings, fmt.Sprintf("a rule allows organisation %s, but none of its prefixes is imported; "+
			"add to imports in the file of meshd export, and apply that file: %s", organisation, strings.Join(entries, ", ")))
	}
	return warnings
}
