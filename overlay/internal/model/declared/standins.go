package declared

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// A file describes only its own organisation, but its rules and imports may name other organisations and their sites.
// A stand-in is an invented member that represents such a site or organisation, so that Compare can evaluate the rules.

// unnamed stands for the organisations that no rule names. No organisation can have this name.
const unnamed = "any other organisation"

// standInRange has the addresses of the stand-ins whose prefixes the files do not show. It is the end of the shared
// address space (RFC 6598).
var standInRange = netip.MustParsePrefix("100.127.0.0/16")

// standInAddress matches such an address in a meshtypes.ConnectionChange.
var standInAddress = regexp.MustCompile(` \(100\.127\.\d+\.\d+/31\)`)

// standIns returns a member for each foreign site, organisation and prefix that the two files name, and one member for all
// other organisations. old and next are the ACLs of before and after.
func standIns(before, after Organisation, old, next *policy.File) (members []policy.Member) {
	owners, foreignPrefixes := foreignEnds(before, after, old, next)
	imported := make(map[string][]netip.Prefix) // by organisation
	for _, i := range slices.Concat(before.Boundary.Imports, after.Boundary.Imports) {
		if i.From != "" && i.Prefix.IsValid() {
			owners["org:"+i.From] = i.From
			imported[i.From] = append(imported[i.From], i.Prefix)
		}
	}
	// A stand-in has the prefixes that are imported from its organisation, or else the next /31 of standInRange.
	address := standInRange.Addr()
	for _, name := range slices.Sorted(maps.Keys(owners)) {
		prefixes := cidr.Normalize(imported[owners[name]])
		if len(prefixes) == 0 {
			address = address.Next().Next()
			prefixes = []netip.Prefix{netip.PrefixFrom(address, 31)} // a single address would stand for the overlay address too
		}
		members = append(members, newMember(owners[name], name, name, prefixes))
	}
	for _, p := range cidr.Normalize(foreignPrefixes) {
		members = append(members, newMember(holderOf(p, imported), "the holder of "+p.String(), p.String(), []netip.Prefix{p}))
	}
	return members
}

// foreignEnds collects what the rules and tests of both ACLs name outside of the organisation. owners maps the site name of
// each stand-in to its organisation; the stand-in for a whole organisation has the site name "org:NAME".
// prefixes are the prefixes in the rules that overlap no grant of the organisation.
//
// A site that only a rule of next names may be a typo. It gets no stand-in, unless its organisation is named too.
// Compare then reports the site as unknown.
func foreignEnds(before, after Organisation, old, next *policy.File) (owners map[string]string, prefixes []netip.Prefix) {
	ownSites := make(map[string]bool)
	var ownGrants []netip.Prefix
	for _, m := range slices.Concat(before.mesh(nil).Members, after.mesh(nil).Members) {
		ownSites[m.Site] = true
		ownGrants = append(ownGrants, m.Granted...)
	}
	oldRules, nextRules := slices.Concat(old.Rules, old.Tests), slices.Concat(next.Rules, next.Tests)
	owners = map[string]string{unnamed: unnamed}
	for i, r := range slices.Concat(oldRules, nextRules) {
		isOldRule := i < len(oldRules)
		remote := remoteEnd(r)
		// The organisation of the remote end is named by the rule itself, or else by the later ACL for that site name.
		organisation := cmp.Or(remote.Organisation, next.Sites[remote.Site], next.Qualified[remote.Site])
		switch {
		case remote.Prefix.IsValid() && !slices.ContainsFunc(ownGrants, remote.Prefix.Overlaps):
			prefixes = append(prefixes, remote.Prefix)
		case organisation == after.Name, ownSites[remote.Site], !remote.Named(): // no foreign site or organisation is named
		case remote.Site == "": // the rule names a whole organisation
			owners["org:"+organisation] = organisation
		case organisation != "" || isOldRule: // the rule names a foreign site
			owners[remote.Site] = cmp.Or(organisation, owners[remote.Site], unnamed)
		}
	}
	return owners, prefixes
}

// dropUndecidableTests removes from acl the tests whose verdict the files cannot decide, and returns a warning for each.
// A test is undecidable if the rules name other organisations or their sites, and the test has a foreign address whose
// organisation is unknown. Only the imports can show that organisation.
func dropUndecidableTests(acl *policy.File, m policy.Mesh) (warnings []string) {
	namesOthers := slices.ContainsFunc(acl.Rules, func(r policy.Rule) bool {
		remote := remoteEnd(r)
		return remote.Named() && cmp.Or(remote.Organisation, m.Owner(remote.Site)) != m.Organisation
	})
	acl.Tests = slices.DeleteFunc(acl.Tests, func(test policy.Rule) bool {
		p := remoteEnd(test).Prefix
		hasUnknownHolder := p.IsValid() && slices.ContainsFunc(m.Members, func(holder policy.Member) bool {
			return holder.Organisation == unnamed && slices.ContainsFunc(holder.Granted, p.Overlaps)
		})
		undecidable := namesOthers && hasUnknownHolder
		if undecidable {
			warnings = append(warnings,
				fmt.Sprintf("%s:%d: the test is not run, because the files do not say which site holds %v", acl.Name, test.Line, p))
		}
		return undecidable
	})
	return warnings
}

// remoteEnd returns the end of a rule that can be in another organisation.
func remoteEnd(r policy.Rule) policy.Who {
	if r.Outbound {
		return r.To
	}
	return r.From
}

// withStandIns adds standInRange to the imports if they accept some prefix from any organisation. The organisation of a
// stand-in may hold that prefix, so the imports must not filter the stand-in out.
func withStandIns(imports []meshtypes.Import) []meshtypes.Import {
	if !slices.ContainsFunc(imports, func(i meshtypes.Import) bool { return i.From == "" && i.Prefix.IsValid() }) {
		return imports
	}
	return append(slices.Clip(imports), meshtypes.Import{Prefix: standInRange})
}

// holderOf returns the organisation from which a prefix is imported, or unnamed if the imports do not show it.
func holderOf(p netip.Prefix, imported map[string][]netip.Prefix) string {
	for _, organisation := range slices.Sorted(maps.Keys(imported)) {
		if cidr.CoveredBy(p, imported[organisation]) {
			return organisation
		}
	}
	return unnamed
}
