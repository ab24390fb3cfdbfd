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
		case slices.Contains(Closed().Imports, i): // a default entry for a private range or domain; the operator has not written it
		case !slices.ContainsFunc(m.Members, inOrganisation):
			warnings = append(warnings,
				fmt.Sprintf("imports[%d]: the mesh has no organisation %s now; meshd organisations lists them", n, i.From))
		case !slices.ContainsFunc(m.Members, importsFrom):
			warnings = append(warnings, fmt.Sprintf("imports[%d]: %s imports nothing from %s now", n, cmp.Or(i.Domain, i.Prefix.String()), cmp.Or(i.From, "other organisations")))
		}
	}
	return warnings
}
