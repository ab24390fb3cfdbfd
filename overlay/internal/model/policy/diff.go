package policy

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Change describes, for people, some connections whose verdict changes. It is overlay.ConnectionChange.
type Change struct {
	Allow    bool // the new verdict
	From     string
	To       string
	Services string
}

// protocolKinds has one entry for each kind of protocol that the rules can tell apart.
var protocolKinds = []Protocol{TCP, UDP, SCTP, ICMP, otherProtocol}

// otherProtocol is GRE, and stands for the protocols that a rule cannot name.
const otherProtocol = 47

// State is all that decides which connections an organisation permits.
type State struct {
	Mesh
	Rules   []Rule
	Imports []Import
}

// transition is one member in the states before and after a change. In a state that lacks the member, the member is
// the zero Member; see isAbsent.
type transition struct {
	Member                       // with the addresses of both states, split so that a state has all or none of each prefix
	before, after Member         // with only the prefixes and domains that the organisation imports
	gained, lost  []netip.Prefix // the addresses that the member has only after, and only before, the change
	similar       int            // the number of further sites or members that this member represents; see representatives

	inBefore, inAfter, inChanged scope // the old, the new and the changed rules that can match the member
}

// isAbsent reports whether m is the placeholder for a member that a state lacks.
func (m Member) isAbsent() bool { return m.Site == "" }

// readdressed reports whether the member gains or loses addresses.
func (t *transition) readdressed() bool { return len(t.gained)+len(t.lost) > 0 }

// label adds the number of similar members to a description of the member.
func (t *transition) label(text string) string {
	if t.similar == 0 {
		return text
	}
	return fmt.Sprintf("%s and %d more like it", text, t.similar)
}

// transitions pairs the members of two states by site and overlay address. The result is sorted by those.
func transitions(before, after State) []*transition {
	all := make(map[string]*transition)
	transitionOf := func(m Member) *transition {
		key := fmt.Sprint(m.Site, " ", m.Overlay)
		if all[key] == nil {
			all[key] = new(transition)
		}
		all[key].Member = m
		return all[key]
	}
	for _, m := range before.Members {
		transitionOf(m).before = before.imported(m, before.Imports)
	}
	for _, m := range after.Members {
		transitionOf(m).after = after.imported(m, after.Imports)
	}
	internet := cidr.Intersect(before.internet(), after.internet())
	for _, t := range all {
		t.gained = cidr.Difference(cidr.Normalize(t.after.Prefixes), t.before.Prefixes)
		t.lost = cidr.Difference(cidr.Normalize(t.before.Prefixes), t.after.Prefixes)
		t.Prefixes = slices.Concat(cidr.Intersect(t.before.Prefixes, t.after.Prefixes), t.gained, t.lost)
		t.Attached = cidr.Intersect(t.Attached, t.Prefixes)
		switch {
		case !t.before.isExit() && !t.after.isExit():
			continue
		case !t.before.isExit():
			t.gained = append(t.gained, internet...)
		case !t.after.isExit():
			t.lost = append(t.lost, internet...)
		}
		t.Internet = internet
		t.before.Internet = internet
		t.after.Internet = internet
	}
	var sorted []*transition
	for _, key := range slices.Sorted(maps.Keys(all)) {
		sorted = append(sorted, all[key])
	}
	return sorted
}

// sampleTransitions returns the transitions that represent all others, and sets their field similar.
func sampleTransitions(all []*transition, rules []Rule) (kept []*transition) {
	c := newClassifier(rules)
	members := make([]Member, len(all))
	for i, t := range all {
		members[i] = t.Member
	}
	selected := representatives(members, func(i int) string {
		t := all[i]
		if t.readdressed() && !t.before.isAbsent() && !t.after.isAbsent() {
			return t.Overlay.String() // a class of its own
		}
		return c.class(t.before) + "\nbecomes\n" + c.class(t.after)
	})
	for i, t := range all {
		if similar, ok := selected[i]; ok {
			t.similar = similar
			kept = append(kept, t)
		}
	}
	return kept
}

// filter returns the filter that the organisation applies to the connections between two members.
func (s State) filter(from, to Member, asSource, asDestination scope) Filter {
	rules := inBoth(s.Rules, asSource.from, asDestination.to)
	if to.Organisation == s.Organisation {
		return inboundAt(to, append(rules, to.Default...), from)
	}
	return outboundAt(from, rules, []Member{to})
}

// query returns the rule that decides the DNS queries from one member to another. If the state lacks either member, the rule denies.
func (s State) query(from, to Member, asSource scope) Rule {
	if from.isAbsent() || to.isAbsent() {
		return Rule{}
	}
	rules := inBoth(s.Rules, asSource.from, asSource.from) // all rules for this source, whatever their destination
	return MatchQuery(to, append(rules, to.Default...), from)
}

// queryChanges returns the domains of the member to that the member from begins or ceases to resolve.
func queryChanges(before, after State, from, to *transition) (changes []Change) {
	// The rules of another organisation are not known, so its servers count as answering every member that exists.
	was := Rule{Allow: !from.before.isAbsent()}
	is := Rule{Allow: !from.after.isAbsent()}
	if to.Organisation == after.Organisation {
		was = before.query(from.before, to.before, from.inBefore)
		is = after.query(from.after, to.after, from.inAfter)
	}
	domains := slices.Concat(to.before.Domains, to.after.Domains)
	for _, domain := range domains {
		includes := func(parent string) bool { return isSubdomain(domain, parent) }
		resolvesAfter := is.Allow && slices.ContainsFunc(to.after.Domains, includes)
		resolvedBefore := was.Allow && slices.ContainsFunc(to.before.Domains, includes)
		if resolvesAfter != resolvedBefore {
			changes = append(changes, Change{resolvesAfter, from.label(from.Site), to.label(to.Site), "DNS queries for " + domain})
		}
	}
	decidedByDNSRule := was.To.DNS || is.To.DNS
	if len(domains) == 0 && was.Allow != is.Allow && decidedByDNSRule {
		changes = append(changes, Change{is.Allow, from.label(from.Site), to.label(to.Site), "reverse DNS queries"})
	}
	return changes
}

// maxChanges bounds the result of Diff.
const maxChanges = 20_000

// Diff returns the connections whose verdict differs between two states. A state denies the addresses that it neither grants
// nor imports. The result is not complete if the members and the rules have too many combinations, or if ctx has ended.
func Diff(ctx context.Context, before, after State) (changes []Change, complete bool) {
	rules := slices.Concat(before.Rules, after.Rules)
	members := sampleTransitions(transitions(before, after), rules)
	d := differ{steps: maxSteps, sets: make(map[Change][]flowSet)}
	changed := changedRules(before.Rules, after.Rules)
	hasDNSRule := slices.ContainsFunc(rules, func(r Rule) bool { return r.To.DNS })
	for _, t := range members {
		t.inBefore = scopeOf(before.Rules, t.before, t.after)
		t.inAfter = scopeOf(after.Rules, t.before, t.after)
		t.inChanged = scopeOf(changed, t.before, t.after)
	}
	for _, to := range members {
		hasDomains := len(to.before.Domains)+len(to.after.Domains) > 0
		for _, from := range members {
			bothForeign := to.Organisation != after.Organisation && from.Organisation != after.Organisation
			if d.steps < 0 || bothForeign {
				continue
			}
			mayChangeFlows := from.readdressed() || to.readdressed() || from.inChanged.from.overlaps(to.inChanged.to)
			if mayChangeFlows {
				oldFilter := before.filter(from.before, to.before, from.inBefore, to.inBefore)
				newFilter := after.filter(from.after, to.after, from.inAfter, to.inAfter)
				d.compare(from, to, oldFilter, newFilter)
			}
			mayChangeQueries := hasDNSRule && !from.inChanged.from.isEmpty()
			if from.Site != to.Site && (hasDomains || mayChangeQueries) {
				d.steps -= pairSteps / 10
				changes = append(changes, queryChanges(before, after, from, to)...)
			}
		}
		if ctx.Err() != nil || len(changes)+len(d.sets) > maxChanges {
			d.steps = -1 // marks the result as incomplete
			break
		}
	}
	for c, sets := range d.sets {
		c.Services = describeServices(sets)
		changes = append(changes, c)
	}
	slices.SortFunc(changes, func(a, b Change) int {
		return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.From, b.From), cmp.Compare(a.Services, b.Services))
	})
	return slices.Compact(changes), d.steps >= 0
}

// differ collects the flows whose verdict changes.
type differ struct {
	steps int                  // the remaining work; negative once maxSteps is exceeded
	sets  map[Change][]flowSet // the flows of each Change; Services is still empty in the keys
}

// compare records the flows between two members that get different verdicts from the old and the new filter.
// A flow counts as denied in a state that lacks one of its addresses.
func (d *differ) compare(from, to *transition, before, after Filter) {
	d.steps -= pairSteps + len(before.Rules) + len(after.Rules)
	for _, ends := range filteredPairs(from.Member, to.Member, slices.Concat(to.Prefixes, to.Attached, to.Internet)) {
		source, destination := ends[0], ends[1]
		routedBefore := !cidr.CoveredBy(source, from.gained) && !cidr.CoveredBy(destination, to.gained)
		routedAfter := !cidr.CoveredBy(source, from.lost) && !cidr.CoveredBy(destination, to.lost)
		for _, p := range protocolKinds {
			// Split the flows by their old verdict, and then each part by its new verdict.
			before.partition(allFlows(source, destination, p), &d.steps, func(part flowSet, allowedBefore bool) {
				after.partition(part, &d.steps, func(set flowSet, allowedAfter bool) {
					passedBefore := allowedBefore && routedBefore
					passesAfter := allowedAfter && routedAfter
					if passesAfter != passedBefore {
						c := Change{Allow: passesAfter, From: from.label(from.describe(set.from)), To: to.label(to.describe(set.to))}
						d.sets[c] = append(d.sets[c], set)
					}
				})
			})
		}
	}
}

// partition splits a set into parts with one verdict each. It subtracts its work from steps, and gives up below zero.
func (f Filter) partition(s flowSet, steps *int, yield func(part flowSet, allow bool)) {
	for ; len(f.Rules) > 0; f.Rules = f.Rules[1:] {
		*steps--
		if *steps < 0 {
			return
		}
		if parts := f.matched(f.Rules[0], s); len(parts) > 0 {
			yield(parts[0], f.Rules[0].Allow)
			// The recursion starts at the same rule, which may match more of the rest.
			for _, rest := range s.without(parts[0]) {
				f.partition(rest, steps, yield)
			}
			return
		}
	}
	yield(s, true) // no rule matches
}

// describe names a range of addresses behind a member, as "SITE (ADDRESSES)". It writes the range as a prefix if possible.
func (m Member) describe(s span) string {
	addresses := fmt.Sprintf("%v-%v", s.first, s.last)
	for bits := range s.first.BitLen() + 1 {
		if p := netip.PrefixFrom(s.first, bits); p == p.Masked() && cidr.Last(p) == s.last {
			addresses = p.String()
			if slices.Contains(m.Internet, p) {
				addresses = "internet"
			}
		}
	}
	if s.first == m.Overlay {
		addresses = "overlay address"
	}
	return fmt.Sprintf("%s (%s)", m.Site, addresses)
}

// describeServices lists the protocols and ports of some sets of flows, as in "tcp 22,80-90; icmp". It sorts sets.
func describeServices(sets []flowSet) string {
	slices.SortFunc(sets, func(a, b flowSet) int { return cmp.Compare(a.low, b.low) })
	var words []string
	whole := 0 // the number of protocols that are covered with all their ports
	for _, p := range protocolKinds {
		merged := mergePorts(sets, p)
		if len(merged) == 0 {
			continue
		}
		allPorts := merged[0].low == 1 && merged[0].high == math.MaxUint16
		switch {
		case p == otherProtocol:
			whole++
			words = append(words, "other protocols")
		case !p.HasPorts() || allPorts:
			whole++
			words = append(words, p.String())
		default:
			words = append(words, p.String()+" "+describePorts(merged))
		}
	}
	if whole == len(protocolKinds) {
		return "all protocols"
	}
	return strings.Join(words, "; ")
}

// mergePorts returns the sets of protocol p, with overlapping and adjacent ranges of ports merged.
// sets must be sorted by their lowest port.
func mergePorts(sets []flowSet, p Protocol) (merged []flowSet) {
	for _, s := range sets {
		if s.protocol != p {
			continue
		}
		last := len(merged) - 1
		if last >= 0 && int(s.low) <= int(merged[last].high)+1 {
			merged[last].high = max(merged[last].high, s.high)
		} else {
			merged = append(merged, s)
		}
	}
	return merged
}

func describePorts(sets []flowSet) string {
	var ranges []string
	for _, s := range sets {
		if s.low == s.high {
			ranges = append(ranges, fmt.Sprint(s.low))
		} else {
			ranges = append(ranges, fmt.Sprintf("%d-%d", s.low, s.high))
		}
	}
	return strings.Join(ranges, ",")
}
