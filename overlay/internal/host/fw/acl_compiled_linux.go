package fw

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// compiledList is one list of the ACL for one direction. It does not depend on the addresses in the groups.
type compiledList struct {
	chain   countingChain[aclCounter]
	targets []listTarget

	from    aclRules     // the list that was compiled
	content chainContent // describes chain
}

// listTarget is a chain that the rules of a list jump to.
type listTarget struct {
	name  string
	rules func(aclRules, Desired) [][]expr.Any
}

// listVariant says how a list is compiled.
type listVariant struct {
	name    string
	view    view
	counted bool // the rules have counters
	logged  bool // denials are logged
}

// compiledLists caches the lists of the ACL, so that a new member of a group does not compile thousands of rules again.
// A nil pointer caches nothing.
type compiledLists struct{ lists map[listVariant]compiledList }

// get returns the result of s.compile.
func (c *compiledLists) get(s aclRules, d Desired, v view, counted bool) compiledList {
	variant := listVariant{s.name, v, counted, counted && d.logGroup != 0 && s.filter.Observer != nil}
	if c == nil {
		return s.compile(variant)
	}
	list, cached := c.lists[variant]
	if !cached || !list.from.compilesLike(s) {
		list = s.compile(variant)
		list.content = list.chain.content()
		if c.lists == nil {
			c.lists = make(map[listVariant]compiledList)
		}
	}
	list.from = s // the variants then share one copy of the rules
	c.lists[variant] = list
	return list
}

// contentOf returns the description of a chain that get has returned.
func (c *compiledLists) contentOf(chain *nftables.Chain) (_ chainContent, cached bool) {
	if c != nil {
		for _, list := range c.lists {
			if list.chain.chain == chain {
				return list.content, true
			}
		}
	}
	return chainContent{}, false
}

// compilesLike reports whether two lists differ at most in the addresses of their groups.
func (s aclRules) compilesLike(other aclRules) bool {
	sameNames := func(a, b map[policy.Who][]netip.Prefix) bool {
		return maps.EqualFunc(a, b, func(_, _ []netip.Prefix) bool { return true })
	}
	return slices.Equal(s.rules, other.rules) && sameNames(s.filter.Groups, other.filter.Groups) &&
		sameNames(s.filter.Targets, other.filter.Targets)
}
