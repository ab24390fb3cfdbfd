package policy

import (
	"cmp"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Check and Diff examine pairs of members, and a large mesh has millions of pairs. This file has two shortcuts:
//   - A few members represent all members that the rules cannot tell apart; see classifier and representatives.
//   - Each pair is evaluated only against the rules that can match that pair; see scope.

// maxUnsampled is the number of members up to which every member is looked at.
const maxUnsampled = 64

// pairSteps is the work for the filters of one pair of members, in the unit of maxSteps.
const pairSteps = 200

// classifier finds the members that some rules treat alike.
type classifier struct {
	sites    map[string]bool // the sites that the rules name
	prefixes []Who           // the ends of the rules that have a prefix
}

func newClassifier(rules []Rule) classifier {
	c := classifier{sites: make(map[string]bool)}
	seen := make(map[Who]bool)
	for _, r := range rules {
		for _, w := range []Who{r.From, r.To} {
			c.sites[w.Site] = true
			if w.Prefix.IsValid() && !seen[w] {
				c.prefixes = append(c.prefixes, w)
			}
			seen[w] = true
		}
	}
	return c
}

// class returns a text that two members share only if the rules treat both alike. The text lists everything that a rule
// can depend on: the organisation, the kind of member, the site if a rule names it, and for each prefix of the member
// the rule prefixes that contain it. The text is only compared, and never shown.
func (c classifier) class(m Member) string {
	if m.isAbsent() {
		return "absent"
	}
	unique := fmt.Sprint(m.Site, " ", m.Overlay) // a class that has only this member
	if m.isExit() || m.HostTunnels.exist || len(m.Attached)+len(m.Clients)+len(m.Domains) > 0 {
		return unique
	}
	var b strings.Builder
	fmt.Fprintln(&b, m.Organisation, m.Standalone, m.hasOnlyAddresses(), m.Default)
	if c.sites[m.Site] {
		fmt.Fprintln(&b, m.Site)
	}
	for _, list := range [][]netip.Prefix{m.Prefixes, m.Granted} {
		for _, p := range list {
			fmt.Fprint(&b, " prefix ", p.Addr().Is4(), p.Addr() == m.Overlay)
			for i, w := range c.prefixes {
				if cidr.Covers(w.Prefix, p) {
					fmt.Fprint(&b, " in ", i, m.holds(w.Holder))
				} else if w.Prefix.Overlaps(p) {
					return unique // the rule matches only a part of p
				}
			}
		}
		fmt.Fprintln(&b)
	}
	return b.String()
}

// representatives selects the members that Check and Diff examine. It groups the members into units, each of which is
// the gateways of one LAN or one standalone member. Of the units whose members have the same classes, it selects two.
// The second unit is needed to examine the connections within a class. In a small mesh, it selects every member.
//
// The keys of the result are the indexes of the selected members. Each value is the number of unselected units that the
// member represents.
func representatives(members []Member, class func(i int) string) map[int]int {
	selected := make(map[int]int)
	if len(members) <= maxUnsampled {
		for i := range members {
			selected[i] = 0
		}
		return selected
	}
	classes := make(map[string][][]int)
	for _, unit := range unitsOf(members) {
		var texts []string
		for _, i := range unit.members {
			texts = append(texts, class(i))
		}
		slices.Sort(texts)
		key := unit.site + "\n" + strings.Join(texts, "\n")
		classes[key] = append(classes[key], unit.members)
	}
	for _, units := range classes {
		for _, i := range units[0] {
			selected[i] = max(len(units)-2, 0) // the first unit stands for all units but the two selected units
		}
		if len(units) > 1 {
			for _, i := range units[1] {
				selected[i] = 0
			}
		}
	}
	return selected
}

// unit is the gateways of one LAN, or one standalone member.
type unit struct {
	site    string // empty if the site has no other unit; otherwise the unit shares a class only within its site
	members []int  // indexes of members
}

// unitsOf groups members into units.
func unitsOf(members []Member) (units []unit) {
	lans := make(map[string]int)  // by site: the index of the unit of its LAN
	count := make(map[string]int) // by site: the number of its units
	for i, m := range members {
		if at, known := lans[m.Site]; known && !m.Standalone {
			units[at].members = append(units[at].members, i)
			continue
		}
		if !m.Standalone {
			lans[m.Site] = len(units)
		}
		count[m.Site]++
		units = append(units, unit{m.Site, []int{i}})
	}
	// The only unit of a site may be represented by a unit of another site.
	for i, u := range units {
		if count[u.site] == 1 {
			units[i].site = ""
		}
	}
	return units
}

// ruleSet has a bit for each rule of a list.
type ruleSet []uint64

// scope has the rules of a list that can match a member, as the source and as the destination.
type scope struct{ from, to ruleSet }

// scopeOf returns the rules that can match a member in any of its states. It may include rules that do not match.
func scopeOf(rules []Rule, states ...Member) scope {
	s := scope{newRuleSet(len(rules)), newRuleSet(len(rules))}
	for _, m := range states {
		addresses := slices.Concat(m.Prefixes, m.Granted, m.Attached)
		mayBe := func(w Who) bool {
			// An end without a site matches any site. An exit may have any address of the internet behind it.
			hasSite := w.Certificate != "" || cmp.Or(w.Site, m.Site) == m.Site
			hasPrefix := !w.Prefix.IsValid() || m.isExit() || slices.ContainsFunc(addresses, w.Prefix.Overlaps)
			return hasSite && hasPrefix
		}
		for i, r := range rules {
			if mayBe(r.From) && cmp.Or(r.From.Organisation, m.Organisation) == m.Organisation {
				s.from.add(i)
			}
			if mayBe(r.To) {
				s.to.add(i)
			}
		}
	}
	return s
}

// newRuleSet returns an empty set for a list of n rules.
func newRuleSet(n int) ruleSet { return make(ruleSet, (n+63)/64) }

func (s ruleSet) add(i int) { s[i/64] |= 1 << (i % 64) }

func (s ruleSet) isEmpty() bool { return !s.overlaps(s) }

func (s ruleSet) overlaps(other ruleSet) bool {
	for i, word := range s {
		if word&other[i] != 0 {
			return true
		}
	}
	return false
}

// inBoth returns the rules that are in two sets, in their order.
func inBoth(rules []Rule, a, b ruleSet) (out []Rule) {
	for i := range a {
		for word := a[i] & b[i]; word != 0; word &= word - 1 { // each round clears the lowest bit that is set
			out = append(out, rules[64*i+bits.TrailingZeros64(word)])
		}
	}
	return out
}

// changedRules returns the rules that only one list has. If the common rules have changed their order, it returns all rules.
func changedRules(before, after []Rule) []Rule {
	commonBefore, onlyBefore := splitBy(before, after)
	commonAfter, onlyAfter := splitBy(after, before)
	if !slices.Equal(commonBefore, commonAfter) {
		return slices.Concat(before, after)
	}
	return slices.Concat(onlyBefore, onlyAfter)
}

// splitBy splits rules into those that other has too, and the rest. It ignores Line and Text, and clears both in the results.
func splitBy(rules, other []Rule) (common, rest []Rule) {
	effect := func(r Rule) Rule {
		r.Line = 0
		r.Text = ""
		return r
	}
	inOther := make(map[Rule]bool)
	for _, r := range other {
		inOther[effect(r)] = true
	}
	for _, r := range rules {
		if inOther[effect(r)] {
			common = append(common, effect(r))
		} else {
			rest = append(rest, effect(r))
		}
	}
	return common, rest
}
