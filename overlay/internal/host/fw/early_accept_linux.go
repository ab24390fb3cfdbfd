package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// withEarlyAccept rewrites each base chain of type filter whose rules all begin with the match of an interface. A new
// first rule accepts the packets of all other interfaces, as the policy of the chain would do after the last rule.
func withEarlyAccept(chains []chainRules) []chainRules {
	chains = slices.Clone(chains)
	for i, c := range chains {
		if c.chain.Type == nftables.ChainTypeFilter {
			chains[i].rules = earlyAccept(c.rules)
		}
	}
	return chains
}

// earlyAccept rewrites the rules of one chain for withEarlyAccept. It returns the rules unchanged if a rule does not
// begin with the match of an interface, or if no two rules have the same match.
func earlyAccept(rules [][]expr.Any) [][]expr.Any {
	var links []linkMatch
	var remainders [][]expr.Any
	for _, rule := range rules {
		link, remainder, ok := cutLinkMatch(rule)
		if !ok {
			return rules
		}
		if !slices.Contains(links, link) {
			links = append(links, link)
		}
		remainders = append(remainders, remainder)
	}
	if len(links) == len(rules) { // the new rule would save no comparison
		return rules
	}
	var others []expr.Any
	for _, link := range links {
		others = append(others, compareMeta(link.key, expr.CmpOpNeq, []byte(link.name))...)
	}
	if len(links) == 1 { // only packets of that interface get past the new rule, so the other rules need not match it again
		rules = remainders
	}
	return append([][]expr.Any{slices.Concat(others, withVerdict(expr.VerdictAccept))}, rules...)
}

// linkMatch describes a result of matchInput or matchOutput.
type linkMatch struct {
	key  expr.MetaKey
	name string // padded with zeros
}

// cutLinkMatch splits a rule into its leading matchInput or matchOutput and the remainder. ok is false for other rules.
func cutLinkMatch(rule []expr.Any) (_ linkMatch, remainder []expr.Any, ok bool) {
	if len(rule) <= 2 {
		return linkMatch{}, nil, false
	}
	load, isMeta := rule[0].(*expr.Meta)
	compare, isCmp := rule[1].(*expr.Cmp)
	if !isMeta || !isCmp || compare.Op != expr.CmpOpEq {
		return linkMatch{}, nil, false
	}
	isLink := load.Key == expr.MetaKeyIIFNAME || load.Key == expr.MetaKeyOIFNAME
	return linkMatch{load.Key, string(compare.Data)}, rule[2:], isLink
}
