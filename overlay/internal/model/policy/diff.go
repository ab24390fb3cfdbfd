package policy

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// protocolKinds has one entry for each kind of protocol that the rules can tell apart.
var protocolKinds = []Protocol{TCP, UDP, SCTP, ICMP, otherProtocol}

// otherProtocol is GRE, and stands for the protocols that a rule cannot name.
const otherProtocol = 47

// State has everything that decides which connections an organisation permits.
type State struct {
	Mesh
	Rules   []Rule
	Imports []meshtypes.Import
}

// transition is one member in the states before and after a change. In a state that lacks the member, the member is
// the zero Member; see isAbsent.
type transition struct {
	Member                       // with the addresses of both states, split so that a state has all or none of each prefix
	before, after Member         // with only the prefixes and domains that the organisation imports
	gained, lost  []netip.Prefix // the addresses that the member has only after, and only before, the change
	public        []netip.Prefix // the public addresses of an exit, which Internet lacks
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

// transitions pairs the members of two states by site and overlay address, and sorts the result by the same key.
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
	// Only the addresses that belong to the internet in both states are compared as destinations of an exit.
	internet := cidr.Intersect(before.internet(), after.internet())
	for _, t := range all {
		t.gained = cidr.Difference(cidr.Normalize(t.after.Prefixes), t.before.Prefixes)
		t.lost = cidr.Difference(cidr.Normalize(t.before.Prefixes), t.after.Prefixes)
		kept := cidr.Intersect(t.before.Prefixes, t.after.Prefixes)
		t.Prefixes = slices.Concat(kept, t.gained, t.lost)
		t.Attached = cidr.Intersect(t.Attached, t.Prefixes)
		// A member that becomes an exit gains the internet, and a member that ceases to be an exit loses the internet.
		switch {
		case !t.before.isExit() && !t.after.isExit():
			continue
		case !t.before.isExit():
			t.gained = append(t.gained, internet...)
		case !t.after.isExit():
			t.lost = append(t.lost, internet...)
		}
		t.Internet = cidr.Difference(internet, t.Closed.all())
		t.public = cidr.Intersect(internet, t.Closed.Public)
		t.before.Internet = internet
		t.after.Internet = internet
	}
	var sorted []*transition
	for _, key := range slices.Sorted(maps.Keys(all)) {
		sorted = append(sorted, all[key])
	}
	return sorted
}

// sampleTransitions reduces a large mesh to a few transitions for each class of members that the rules treat alike in
// both states. It sets the field similar of the transitions that it keeps.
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

// filter returns the filter that the organisation applies to the connections between two members. asSource and
// asDestination select the rules that can match from and to.
func (s State) filter(from, to Member, asSource, asDestination scope) Filter {
	rules := inBoth(s.Rules, asSource.from, asDestination.to)
	if to.Organisation == s.Organisation {
		return inboundAt(EnforcedAt, to, append(rules, to.Default...), from)
	}
	return outboundAt(from, rules, []Member{to})
}

// query returns the rule that decides the DNS queries from one member to another. If the state lacks either member, the rule denies.
func (s State) query(from, to Member, asSource scope) Rule {
	if from.isAbsent() || to.isAbsent() {
		return Rule{Allow: false}
	}
	rules := inBoth(s.Rules, asSource.from, asSource.from) // all rules for this source, whatever their destination
	return MatchQuery(to, append(rules, to.Default...), from)
}

// queryChanges returns the domains of the member to that the member from begins or ceases to resolve.
func queryChanges(before, after State, from, to *transition) (changes []meshtypes.ConnectionChange) {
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
			changes = append(changes, meshtypes.ConnectionChange{
				Allow: resolvesAfter, From: from.label(from.Site), To: to.label(to.Site), Services: "DNS queries for " + domain,
			})
		}
	}
	// A site without domains still answers reverse queries. That change is listed only if a rule for dns is involved.
	decidedByDNSRule := was.To.DNS || is.To.DNS
	if len(domains) == 0 && was.Allow != is.Allow && decidedByDNSRule {
		changes = append(changes, meshtypes.ConnectionChange{
			Allow: is.Allow, From: from.label(from.Site), To: to.label(to.Site), Services: "reverse DNS queries",
		})
	}
	return changes
}

// maxChanges bounds the result of Diff.
const maxChanges = 20_000

// Diff returns the connections whose verdict differs between two states. A state denies the addresses that it neither grants
// nor imports. The result is not complete if the members and the rules have too many combinations, or if ctx has ended.
//
// Diff examines each pair of members that the change can affect. It builds the old and the new filter for that pair,
// and splits all flows of the pair by the two verdicts. DNS queries are compared separately.
func Diff(ctx context.Context, before, after State) (changes []meshtypes.ConnectionChange, complete bool) {
	rules := slices.Concat(before.Rules, after.Rules)
	members := sampleTransitions(transitions(before, after), rules)
	d := differ{steps: maxSteps, sets: make(map[meshtypes.ConnectionChange][]flowSet)}
	changed := changedRules(before.Rules, after.Rules)
	hasDNSRule := slices.ContainsFunc(rules, func(r Rule) bool { return r.To.DNS })
	for _, t := range members {
		t.inBefore = scopeOf(before.Rules, t.before, t.after)
		t.inAfter = scopeOf(after.Rules, t.before, t.after)
		t.inChanged = scopeOf(changed, t.before, t.after)
	}
	for _, to := range members {
		if to.before.HostTunnels.exist && to.after.HostTunnels.exist {
			d.compareTunnels(to, before, after)
		}
		hasDomains := len(to.before.Domains)+len(to.after.Domains) > 0
		for _, from := range members {
			bothForeign := to.Organisation != after.Organisation && from.Organisation != after.Organisation
			if d.steps < 0 || bothForeign {
				continue
			}
			// A verdict can change only if an end gains or loses addresses, or if a changed rule can match both ends.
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
	slices.SortFunc(changes, func(a, b meshtypes.ConnectionChange) int {
		return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.From, b.From), cmp.Compare(a.Services, b.Services))
	})
	return slices.Compact(changes), d.steps >= 0
}

// differ collects the flows whose verdict changes.
type differ struct {
	steps int                                      // the remaining work; negative once maxSteps is exceeded
	sets  map[meshtypes.ConnectionChange][]flowSet // the flows of each Change; Services is still empty in the keys
}

// compare records the flows between two members that get different verdicts from the old and the new filter.
// A flow counts as denied in a state that lacks one of its addresses.
func (d *differ) compare(from, to *transition, before, after Filter) {
	d.steps -= pairSteps + len(before.Rules) + len(after.Rules)
	for _, ends := range filteredPairs(from.Member, to.Member, slices.Concat(to.Prefixes, to.Attached, to.Internet, to.public)) {
		source, destination := ends[0], ends[1]
		routedBefore := !cidr.CoveredBy(source, from.gained) && !cidr.CoveredBy(destination, to.gained)
		routedAfter := !cidr.CoveredBy(source, from.lost) && !cidr.CoveredBy(destination, to.lost)
		d.split(source, destination, before, after, func(set flowSet, allowedBefore, allowedAfter bool) {
			passedBefore := allowedBefore && routedBefore
			passesAfter := allowedAfter && routedAfter
			if passesAfter != passedBefore {
				d.add(passesAfter, from.label(from.describe(set.from)), to.label(to.describe(set.to)), set)
			}
		})
	}
}

// split splits the flows between two prefixes by their old verdict, and then each part by its new verdict.
func (d *differ) split(source, destination netip.Prefix, before, after Filter, yield func(set flowSet, allowedBefore, allowedAfter bool)) {
	for _, p := range protocolKinds {
		before.partition(allFlows(source, destination, p), &d.steps, func(part flowSet, allowedBefore bool) {
			after.partition(part, &d.steps, func(set flowSet, allowedAfter bool) { yield(set, allowedBefore, allowedAfter) })
		})
	}
}

// add records flows that the change allows or denies.
func (d *differ) add(allow bool, from, to string, set flowSet) {
	c := meshtypes.ConnectionChange{Allow: allow, From: from, To: to}
	d.sets[c] = append(d.sets[c], set)
}
