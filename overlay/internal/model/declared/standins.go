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
)

// unnamed stands for the organisations that no rule names. No organisation can have this name.
const unnamed = "any other organisation"

// standInRange has the addresses of the stand-ins whose prefixes the files do not show. It is the end of the shared
// address space (RFC 6598).
var standInRange = netip.MustParsePrefix("100.127.0.0/16")

// standInAddress matches such an address in a policy.Change.
var standInAddress = regexp.MustCompile(` \(100\.127\.\d+\.\d+/31\)`)

// standIns returns a member for each site and organisation that the files name and do not have, and a member for all others.
// A site that only a new rule names gets no stand-in, unless the rule names its organisation too, because it may be a typo.
func standIns(before, after Organisation, old, next *policy.File) (members []policy.Member) {
	own := make(map[string]bool)
	var taken []netip.Prefix
	for _, m := range slices.Concat(before.mesh(nil).Members, after.mesh(nil).Members) {
		own[m.Site] = true
		taken = append(taken, m.Granted...)
	}
	oldRules, nextRules := slices.Concat(old.Rules, old.Tests), slices.Concat(next.Rules, next.Tests)
	owners := map[string]string{unnamed: unnamed} // by site
	var ruled []netip.Prefix                      // the foreign prefixes in the rules
	for i, r := range slices.Concat(oldRules, nextRules) {
		remote := remoteEnd(r)
		organisation := cmp.Or(remote.Organisation, next.Sites[remote.Site], next.Qualified[remote.Site])
		switch {
		case remote.Prefix.IsValid() && !slices.ContainsFunc(taken, remote.Prefix.Overlaps):
			ruled = append(ruled, remote.Prefix)
		case organisation == after.Name, own[remote.Site], !remote.Named():
		case remote.Site == "":
			owners["org:"+organisation] = organisation
		case organisation != "" || i < len(oldRules):
			owners[remote.Site] = cmp.Or(organisation, owners[remote.Site], unnamed)
		}
	}
	imported := make(map[string][]netip.Prefix)
	for _, i := range slices.Concat(before.Boundary.Imports, after.Boundary.Imports) {
		if i.From != "" && i.Prefix.IsValid() {
			owners["org:"+i.From] = i.From
			imported[i.From] = append(imported[i.From], i.Prefix)
		}
	}
	address := standInRange.Addr()
	for _, name := range slices.Sorted(maps.Keys(owners)) {
		prefixes := cidr.Normalize(imported[owners[name]])
		if len(prefixes) == 0 {
			address = address.Next().Next()
			prefixes = []netip.Prefix{netip.PrefixFrom(address, 31)} // a single address would stand for the overlay address too
		}
		members = append(members, newMember(owners[name], name, name, prefixes))
	}
	for _, p := range cidr.Normalize(ruled) {
		members = append(members, newMember(holderOf(p, imported), "the holder of "+p.String(), p.String(), []netip.Prefix{p}))
	}
	return members
}

// dropUndecidableTests takes the tests out of an ACL whose verdict depends on who holds an address of another organisation,
// and returns a warning for each test. Only the imports can show the organisation.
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
		if namesOthers && hasUnknownHolder {
			warnings = append(warnings, fmt.Sprintf("%s:%d: the test is not run, because the files do not say which site holds %v", acl.Name, test.Line, p))
		}
		return namesOthers && hasUnknownHolder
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

// withStandIns adds the stand-ins to imports that have a prefix from any organisation, because a stand-in may have that prefix.
func withStandIns(imports []policy.Import) []policy.Import {
	if !slices.ContainsFunc(imports, func(i policy.Import) bool { return i.From == "" && i.Prefix.IsValid() }) {
		return imports
	}
	return append(slices.Clip(imports), policy.Import{Prefix: standInRange})
}

// holderOf returns the organisation from which a prefix is imported.
func holderOf(p netip.Prefix, imported map[string][]netip.Prefix) string {
	for _, organisation := range slices.Sorted(maps.Keys(imported)) {
		if cidr.CoveredBy(p, imported[organisation]) {
			return organisation
		}
	}
	return unnamed
}
