package policy

import "slices"

// MatchQuery returns the rule that decides whether the member from may query the DNS servers of the site of at.
//
// A site may always query itself. For other members, the first matching rule with the destination dns decides.
// Without such a rule, only a member of another organisation can be denied, and only if the rules for connections allow
// that member nothing but ICMP. If the rules are those of a document, only the rules for this site count; otherwise the
// rules for any site count. If no rule decides, the result has no text, and allows.
func MatchQuery(at Member, rules []Rule, from Member) Rule {
	if from.Organisation == at.Organisation && from.Site == at.Site {
		return Rule{Allow: true}
	}
	for _, r := range rules {
		if r.To.DNS && at.is(r.To) && from.is(r.From) {
			return r
		}
	}
	if from.Organisation == at.Organisation {
		return Rule{Allow: true}
	}
	for _, r := range rules {
		if !r.Inbound() || r.To.Internet || !from.is(r.From) || !from.holds(r.From.Holder) {
			continue
		}
		if at.HasDocument && !at.isDestination(r.To) {
			continue
		}
		toThisSite := r.To == Who{Organisation: r.To.Organisation, Site: at.Site}
		toWholeSite := r.To == Who{} || (at.HasDocument && toThisSite)
		fromAllAddresses := !r.From.Prefix.IsValid()
		fromSomeAddress := fromAllAddresses || slices.ContainsFunc(from.Prefixes, r.From.Prefix.Overlaps)
		allowsSomething := r.Allow && fromSomeAddress && r.Protocol != ICMP
		deniesEverything := !r.Allow && fromAllAddresses && r.Protocol == 0 && toWholeSite
		if allowsSomething || deniesEverything {
			return r
		}
	}
	return Rule{Allow: true}
}

// MatchQueryWithin is MatchQuery for rules that include local rules. If the signed rules are those of a document, a local
// rule allows no query that they deny.
func MatchQueryWithin(at Member, rules, signed []Rule, from Member) Rule {
	r := MatchQuery(at, rules, from)
	if !r.Allow || !at.HasDocument {
		return r
	}
	if denial := MatchQuery(at, signed, from); !denial.Allow {
		return denial
	}
	return r
}

// isDestination reports whether the destination of an inbound rule has an address of the member.
func (m Member) isDestination(w Who) bool {
	return m.is(w) && (!w.Prefix.IsValid() || slices.ContainsFunc(m.Prefixes, w.Prefix.Overlaps))
}
