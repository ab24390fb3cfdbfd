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

// Change is overlay.ConnectionChange.
type Change struct {
	Allow    bool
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

// transition is one member in two states. In a state that lacks the member, the member has no prefixes.
type transition struct {
	Member        // with the addresses of both states, split so that a state has all or none of each prefix
	before, after Member
	gained, lost  []netip.Prefix
	similar       int // further sites or members for which this member stands

	inBefore, inAfter, inChanged scope
}

func (t *transition) readdressed() bool { return len(t.gained)+len(t.lost) > 0 }

// label completes a description of the member.
func (t *transition) label(text string) string {
	if t.similar == 0 {
		return text
	}
	return fmt.Sprintf("%s and %d more like it", text, t.similar)
}

// transitions pairs the members of two states.
func transitions(before, after State) []*transition {
	all := make(map[string]*transition)
	of := func(m Member) *transition {
		key := fmt.Sprint(m.Site, " ", m.Overlay)
		if all[key] == nil {
			all[key] = new(transition)
		}
		all[key].Member = m
		return all[key]
	}
	for _, m := range before.Members {
		of(m).before = before.imported(m, before.Imports)
	}
	for _, m := range after.Members {
		of(m).after = after.imported(m, after.Imports)
	}
	internet := cidr.Intersect(before.internet(), after.internet())
	for _, t := range all {
		t.gained = cidr.Difference(cidr.Normalize(t.after.Prefixes), t.before.Prefixes)
		t.lost = cidr.Difference(cidr.Normalize(t.before.Prefixes), t.after.Prefixes)
		t.Prefixes = slices.Concat(cidr.Intersect(t.before.Prefixes, t.after.Prefixes), t.gained, t.lost)
		t.Attached = cidr.Intersect(t.Attached, t.Prefixes)
		switch {
		case t.before.NotInternet == nil && t.after.NotInternet == nil:
			continue
		case t.before.NotInternet == nil:
			t.gained = append(t.gained, internet...)
		case t.after.NotInternet == nil:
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

// sampleTransitions leaves out the members for which another member stands.
func sampleTransitions(all []*transition, rules []Rule) (kept []*transition) {
	c := newClassifier(rules)
	members := make([]Member, len(all))
	for i, t := range all {
		members[i] = t.Member
	}
	selected := representatives(members, func(i int) string {
		t := all[i]
		if t.readdressed() && t.before.Site != "" && t.after.Site != "" {
			return t.Overlay.String()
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

// query returns the rule for the DNS queries of a member. A member that the state lacks is denied.
func (s State) query(from, to Member, asSource scope) Rule {
	if from.Site == "" || to.Site == "" {
		return Rule{}
	}
	return MatchQuery(to, append(inBoth(s.Rules, asSource.from, asSource.from), to.Default...), from)
}

// queryChanges returns the domains of a member that another member begins or ceases to resolve.
func queryChanges(before, after State, from, to *transition) (changes []Change) {
	was := Rule{Allow: from.before.Site != ""}
	is := Rule{Allow: from.after.Site != ""}
	if to.Organisation == after.Organisation {
		was = before.query(from.before, to.before, from.inBefore)
		is = after.query(from.after, to.after, from.inAfter)
	}
	domains := slices.Concat(to.before.Domains, to.after.Domains)
	for _, domain := range domains {
		includes := func(parent string) bool { return isSubdomain(domain, parent) }
		allow := is.Allow && slices.ContainsFunc(to.after.Domains, includes)
		if allow != (was.Allow && slices.ContainsFunc(to.before.Domains, includes)) {
			changes = append(changes, Change{allow, from.label(from.Site), to.label(to.Site), "DNS queries for " + domain})
		}
	}
	if len(domains) == 0 && was.Allow != is.Allow && (was.To.DNS || is.To.DNS) {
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
			if d.steps < 0 || to.Organisation != after.Organisation && from.Organisation != after.Organisation {
				continue
			}
			if from.readdressed() || to.readdressed() || from.inChanged.from.overlaps(to.inChanged.to) {
				was := before.filter(from.before, to.before, from.inBefore, to.inBefore)
				d.compare(from, to, was, after.filter(from.after, to.after, from.inAfter, to.inAfter))
			}
			mayChangeQueries := hasDNSRule && from.inChanged.from.overlaps(from.inChanged.from)
			if from.Site != to.Site && (hasDomains || mayChangeQueries) {
				d.steps -= pairSteps / 10
				changes = append(changes, queryChanges(before, after, from, to)...)
			}
		}
		if ctx.Err() != nil || len(changes)+len(d.sets) > maxChanges {
			d.steps = -1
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

// differ collects the flows of each Change, whose Services are still empty.
type differ struct {
	steps int
	sets  map[Change][]flowSet
}

func (d *differ) compare(from, to *transition, before, after Filter) {
	d.steps -= pairSteps + len(before.Rules) + len(after.Rules)
	for _, ends := range filteredPairs(from.Member, to.Member, slices.Concat(to.Prefixes, to.Attached, to.Internet)) {
		routedBefore := !cidr.CoveredBy(ends[0], from.gained) && !cidr.CoveredBy(ends[1], to.gained)
		routedAfter := !cidr.CoveredBy(ends[0], from.lost) && !cidr.CoveredBy(ends[1], to.lost)
		for _, p := range protocolKinds {
			before.partition(allFlows(ends[0], ends[1], p), &d.steps, func(set flowSet, was bool) {
				after.partition(set, &d.steps, func(set flowSet, allow bool) {
					allow = allow && routedAfter
					if allow != (was && routedBefore) {
						c := Change{Allow: allow, From: from.label(from.describe(set.from)), To: to.label(to.describe(set.to))}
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
			for _, rest := range s.without(parts[0]) {
				f.partition(rest, steps, yield)
			}
			return
		}
	}
	yield(s, true)
}

// describe names some addresses behind a member.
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

func describeServices(sets []flowSet) string {
	slices.SortFunc(sets, func(a, b flowSet) int { return cmp.Compare(a.low, b.low) })
	var words []string
	whole := 0
	for _, p := range protocolKinds {
		var merged []flowSet
		for _, s := range sets {
			switch last := len(merged) - 1; {
			case s.protocol != p:
			case last >= 0 && int(s.low) <= int(merged[last].high)+1:
				merged[last].high = max(merged[last].high, s.high)
			default:
				merged = append(merged, s)
			}
		}
		switch {
		case len(merged) == 0:
		case p == otherProtocol:
			whole++
			words = append(words, "other protocols")
		case !p.HasPorts() || merged[0].low == 1 && merged[0].high == math.MaxUint16:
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
