package policy

import "slices"

// MatchQuery returns the rule that decides whether the member from may query the DNS servers of the site of at.
//
// The first of these steps that applies decides:
//  1. A site may always query itself.
//  2. The first matching rule with the destination dns decides.
//  3. A member of the same organisation may query.
//  4. For another organisation, queries follow the rules for connections. The first rule decides that either allows
//     the member more than ICMP, or denies the member everything. Only the rules for this site count.
//  5. The query is allowed, by a rule without a text.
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
		if !at.isDestination(r.To) {
			continue
		}
		toThisSite := r.To == Who{Organisation: r.To.Organisation, Site: at.Site}
		toWholeSite := r.To == Who{} || toThisSite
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

// MatchQueryWithin is MatchQuery for rules that include local rules. signed has the signed rules alone. A local
// rule cannot allow a query that the signed rules deny.
func MatchQueryWithin(at Member, rules, signed []Rule, from Member) Rule {
	r := MatchQuery(at, rules, from)
	if !r.Allow {
		return r
	}
	if denial := MatchQuery(at, signed, from); !denial.Allow {
		return denial
	}
	return r
}

// QueryRules returns the rules that MatchQuery may choose for the site of at, without their lines, texts and ports. Equal
// results therefore mean equal verdicts. foreigners says that the mesh has members of another organisation.
func QueryRules(at Member, rules []Rule, foreigners bool) (deciding []Rule) {
	for _, r := range rules {
		fromForeigner := foreigners && r.From.Organisation != at.Organisation
		decidesStep4 := r.Inbound() && fromForeigner && (r.Allow && r.Protocol != ICMP || !r.Allow && r.Protocol == 0)
		if (r.To.DNS || decidesStep4) && at.is(r.To) {
			deciding = append(deciding, Rule{Allow: r.Allow, From: r.From, To: r.To})
		}
	}
	return slices.Compact(deciding)
}

// isDestination reports whether the destination of an inbound rule has an address of the member.
func (m Member) isDestination(w Who) bool {
	return m.is(w) && (!w.Prefix.IsValid() || slices.ContainsFunc(m.Prefixes, w.Prefix.Overlaps))
}
