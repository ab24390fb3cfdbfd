package policy

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Mesh is what a policy is checked against.
type Mesh struct {
	Organisation string // whose policy it is
	Members      []Member
	Internet     []netip.Prefix // the destinations of an exit, unless a member is granted them
}

// Owner returns the organisation that has a site, or "".
func (m Mesh) Owner(site string) string {
	for _, member := range m.Members {
		if member.Site == site {
			return member.Organisation
		}
	}
	return ""
}

// Warnings names the rules that have no effect in the mesh as it is now, by the index of each in rules.
func (m Mesh) Warnings(rules []Rule) map[int]string {
	addresses := make(map[Who][]netip.Prefix)
	hasExit := slices.ContainsFunc(m.Members, func(s Member) bool { return s.Organisation == m.Organisation && s.NotInternet != nil })
	for _, s := range m.Members {
		for _, w := range []Who{{Organisation: s.Organisation}, {Site: s.Site}, {Organisation: s.Organisation, Site: s.Site}} {
			addresses[w] = append(addresses[w], s.Prefixes...)
		}
	}
	covers := func(outer, inner Who) bool {
		switch {
		case outer == Who{} || outer == inner:
			return true
		case outer.Prefix.IsValid():
			return inner.Prefix.IsValid() && cidr.Covers(outer.Prefix, inner.Prefix)
		case inner.Site != "":
			return addresses[inner] != nil && cidr.CoveredBy(addresses[inner][0], addresses[outer])
		}
		return inner.Prefix.IsValid() && cidr.CoveredBy(inner.Prefix, addresses[outer])
	}
	warnings := make(map[int]string)
	for i, r := range rules {
		switch from := r.From; {
		case from.Site != "" && addresses[from] == nil && m.Owner(from.Site) != "":
			owner := m.Owner(from.Site)
			warnings[i] = fmt.Sprintf("the rule is bound to organisation %s, and site %s belongs to %s; to admit that site, write site:%s/%s",
				from.Organisation, from.Site, owner, owner, from.Site)
		case from.Named() && addresses[from] == nil:
			warnings[i] = fmt.Sprintf("the mesh has no site or organisation %s now", from.name())
		case r.To.Named() && addresses[Who{Organisation: m.Organisation, Site: r.To.Site}] == nil:
			warnings[i] = fmt.Sprintf("this organisation has no site %s now", r.To.Site)
		case r.To.Prefix.IsValid() && (!hasExit || r.To.Prefix.Addr().IsPrivate()) && !slices.ContainsFunc(addresses[Who{Organisation: m.Organisation}], r.To.Prefix.Overlaps):
			warnings[i] = fmt.Sprintf("this organisation is granted no address in %v now, and its rules do not filter connections to other organisations", r.To.Prefix)
		default:
			if j := slices.IndexFunc(rules[:i], func(e Rule) bool {
				return (e.Protocol == 0 || e.Protocol == r.Protocol) && (e.Low == 0 || e.Low <= r.Low && r.High <= e.High) && covers(e.To, r.To) && covers(e.From, r.From)
			}); j >= 0 && rules[j].Place() != r.Place() {
				warnings[i] = fmt.Sprintf("%s comes first and decides all connections from %s to %s that this rule matches", rules[j].Place(), r.From.plain(), r.To.plain())
			}
		}
	}
	return warnings
}

// maxSteps bounds the work for the tests of a file to some seconds.
const maxSteps = 20_000_000

// Check runs the tests of the file, and warns of its rules without effect. Each message begins with the name of the file.
func (f *File) Check(m Mesh) (warnings []string, _ error) {
	found := m.Warnings(f.Rules)
	for i, r := range f.Rules {
		if found[i] != "" {
			warnings = append(warnings, fmt.Sprintf("%s:%d: %s", f.Name, r.Line, found[i]))
		}
	}
	var granted []netip.Prefix
	for _, member := range m.Members {
		granted = append(granted, member.Granted...)
	}
	t := tester{file: f, internet: cidr.Difference(m.Internet, granted), steps: maxSteps, tried: make(map[int]bool), failed: make(map[int]error)}
	for _, to := range m.Members {
		for _, from := range m.Members {
			if len(f.Tests) > 0 && to.Organisation == m.Organisation && t.steps >= 0 {
				t.between(from, to)
			}
		}
	}
	if t.steps < 0 {
		return nil, fmt.Errorf("%s: the tests cover too many combinations of members and rules: want sites or prefixes in place of any", f.Name)
	}
	var errs []error
	for _, test := range slices.CompactFunc(slices.Clone(f.Tests), func(a, b Rule) bool { return a.Line == b.Line }) {
		if err := t.failed[test.Line]; err != nil && len(errs) < maxMessages {
			errs = append(errs, fmt.Errorf("%s:%d: test failed: %w", f.Name, test.Line, err))
		} else if !t.tried[test.Line] {
			warnings = append(warnings, fmt.Sprintf("%s:%d: the test is not run: the mesh has no such connection to this organisation now", f.Name, test.Line))
		}
	}
	if warnings = slices.Compact(warnings); len(warnings) > maxMessages {
		warnings = append(warnings[:maxMessages], fmt.Sprintf("%s: %d more warnings", f.Name, len(warnings)-maxMessages))
	}
	return warnings, errors.Join(errs...)
}

// tester runs the tests of a file. Its maps are by line.
type tester struct {
	file     *File
	internet []netip.Prefix
	steps    int
	tried    map[int]bool
	failed   map[int]error
}

// between runs the tests for all connections from one member to another that a gateway filters.
func (t *tester) between(from, to Member) {
	inside := from.Organisation == to.Organisation && from.Site == to.Site && !from.Standalone && !to.Standalone
	pairs := func(destinations []netip.Prefix) (ends [][2]netip.Prefix) {
		for _, source := range slices.Concat(from.Prefixes, from.Attached) {
			for _, destination := range destinations {
				attached := slices.Contains(from.Attached, source) || slices.Contains(to.Attached, destination)
				if source != destination && source.Addr().Is4() == destination.Addr().Is4() && (attached || !inside) {
					ends = append(ends, [2]netip.Prefix{source, destination})
				}
			}
		}
		return ends
	}
	toSite := pairs(slices.Concat(to.Prefixes, to.Attached))
	toAll := toSite
	if to.NotInternet != nil {
		toAll = slices.Concat(toSite, pairs(t.internet))
	}
	at := func(rules []Rule) Filter {
		t.steps -= len(rules)
		if inside {
			return At(to, rules, nil).Inside()
		}
		return At(to, rules, []Member{from})
	}
	var filter *Filter
	tests := at(t.file.Tests)
	for _, test := range tests.Rules {
		ends := toAll
		if test.To.Site != "" {
			ends = toSite
		}
		for _, set := range tests.covered(test, ends) {
			if filter == nil {
				filter = new(at(t.file.Rules))
			}
			if t.tried[test.Line] = true; t.failed[test.Line] != nil {
				break
			}
			if flow, found := filter.find(set, !test.Allow, &t.steps); found {
				t.failed[test.Line] = explain(flow, filter.Match(flow))
			}
		}
	}
}

// covered returns the flows between pairs of prefixes that a rule matches.
func (f Filter) covered(r Rule, ends [][2]netip.Prefix) (sets []flowSet) {
	const gre = 47 // stands for the protocols that a rule cannot name
	for _, e := range ends {
		for _, p := range []Protocol{TCP, UDP, SCTP, ICMP, gre} {
			sets = append(sets, f.matched(r, allFlows(e[0], e[1], p))...)
		}
	}
	return sets
}

func explain(c Flow, r Rule) error {
	flow := fmt.Sprintf("%v from %v to %v", c.Protocol, c.From, c.To)
	if c.Port != 0 {
		flow += fmt.Sprint(" port ", c.Port)
	}
	switch {
	case r.Line == 0:
		return fmt.Errorf("no rule matches %s, so it is allowed", flow)
	case r.Allow:
		return fmt.Errorf("line %d allows %s", r.Line, flow)
	}
	return fmt.Errorf("line %d denies %s", r.Line, flow)
}
