package policy

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Mesh is what a policy is checked against.
type Mesh struct {
	Organisation string // the organisation that owns the policy
	Members      []Member
	Internet     []netip.Prefix            // the destinations of an exit, unless a member is granted them
	Ranges       map[string][]netip.Prefix // the address ranges of each organisation, except the organisation that created the mesh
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

// internet returns the destinations of an exit: m.Internet without the grants of the members.
func (m Mesh) internet() []netip.Prefix {
	var granted []netip.Prefix
	for _, member := range m.Members {
		granted = append(granted, member.Granted...)
	}
	return cidr.Difference(m.Internet, granted)
}

// maxSteps limits the work of Check and Diff to a few seconds. A step is about one comparison of a rule with a set of flows.
const maxSteps = 20_000_000

// Check runs the tests of the file against a mesh. A test is a line such as "test deny from org:uni to any tcp 22".
// It passes if the rules give that verdict to every flow between the current members that the test matches.
//
// The error lists the failed tests. The warnings are about rules without effect, and about tests that did not run or
// cover less than they seem to. Each message begins with the name of the file.
func (f *File) Check(ctx context.Context, m Mesh) (warnings []string, _ error) {
	found := m.Warnings(f.Rules)
	for i, r := range f.Rules {
		if found[i] != "" {
			warnings = append(warnings, fmt.Sprintf("%s:%d: %s", f.Name, r.Line, found[i]))
		}
	}
	t := tester{
		file:       f,
		internet:   m.internet(),
		steps:      maxSteps,
		tried:      make(map[int]bool),
		failed:     make(map[int]error),
		answering:  make(map[int]string),
		translated: make(map[int]error),
	}
	t.runAll(ctx, m)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if t.steps < 0 {
		return nil, fmt.Errorf("%s: the tests cover too many combinations of members and rules: want sites or prefixes in place of any", f.Name)
	}
	var errs []error
	// A line with groups or a list of ports yields several tests, but gets only one message.
	onePerLine := slices.CompactFunc(slices.Clone(f.Tests), func(a, b Rule) bool { return a.Line == b.Line })
	for _, test := range onePerLine {
		if err := t.failed[test.Line]; err != nil && len(errs) < maxMessages {
			errs = append(errs, fmt.Errorf("%s:%d: test failed: %w", f.Name, test.Line, err))
		} else if !t.tried[test.Line] && test.Outbound {
			warnings = append(warnings, fmt.Sprintf("%s:%d: the test is not run: the mesh has no such connection to another organisation now", f.Name, test.Line))
		} else if !t.tried[test.Line] {
			warnings = append(warnings, fmt.Sprintf("%s:%d: the test is not run: the mesh has no such connection to this organisation now", f.Name, test.Line))
		}
	}
	lint := newLinter(m)
	for _, test := range f.Tests {
		if site := t.answering[test.Line]; site != "" {
			warnings = append(warnings, fmt.Sprintf("%s:%d: the test does not cover DNS queries, which site %s answers; decide them with: allow|deny from %s to dns:%[3]s", f.Name, test.Line, site, test.From.plain()))
		}
		if flow := t.translated[test.Line]; flow != nil && t.failed[test.Line] == nil {
			warnings = append(warnings, fmt.Sprintf("%s:%d: the test does not cover what the far end of a tunnel translates: %v; "+
				"unless that source cannot hide %s, deny it by its prefix", f.Name, test.Line, flow, test.From.plain()))
		}
		if lint.missesOutbound(test, f.Tests) {
			warnings = append(warnings, fmt.Sprintf("%s:%d: the test does not cover connections to other organisations; add: test outbound %s", f.Name, test.Line, test.Text))
		}
	}
	warnings = slices.Compact(warnings)
	if len(warnings) > maxMessages {
		warnings = append(warnings[:maxMessages], fmt.Sprintf("%s: %d more warnings", f.Name, len(warnings)-maxMessages))
	}
	return warnings, errors.Join(errs...)
}

// tester runs the tests of a file. A test has the form of a rule, and passes if every flow that the test matches gets
// the verdict of the test. The keys of the maps are the line numbers of the tests.
type tester struct {
	file      *File
	internet  []netip.Prefix // the result of Mesh.internet
	steps     int            // the remaining work; negative once maxSteps is exceeded
	tried     map[int]bool   // the test has matched at least one flow or query
	failed    map[int]error  // a counterexample
	answering map[int]string // a site that answers the DNS queries of a source which the test expects to be denied
	// translated has a counterexample whose source no site has, so that it may be the translated source of the test.
	translated map[int]error
}

// testedMember is a member with the tests and the rules that can match it as a source or a destination.
type testedMember struct {
	Member
	inTests, inRules scope
}

// runAll runs the tests for the pairs of members, until the steps are spent or ctx ends. In a large mesh, a few
// representatives stand for each class of members that no rule or test can tell apart.
func (t *tester) runAll(ctx context.Context, m Mesh) {
	if len(t.file.Tests) == 0 {
		return
	}
	c := newClassifier(slices.Concat(t.file.Rules, t.file.Tests))
	selected := representatives(m.Members, func(i int) string { return c.class(m.Members[i]) })
	var members []testedMember
	for i, member := range m.Members {
		if _, ok := selected[i]; ok {
			members = append(members, testedMember{member, scopeOf(t.file.Tests, member), scopeOf(t.file.Rules, member)})
		}
	}
	for _, to := range members {
		if ctx.Err() != nil {
			return
		}
		if to.HostTunnels.exist {
			t.runTunnels(to.Member)
		}
		for _, from := range members {
			if t.steps < 0 {
				return
			}
			sharesTest := from.inTests.from.overlaps(to.inTests.to) // a test can match both this source and this destination
			if !sharesTest {
				continue
			}
			t.steps -= pairSteps
			tests := inBoth(t.file.Tests, from.inTests.from, to.inTests.to)
			rules := inBoth(t.file.Rules, from.inRules.from, to.inRules.to)
			if to.Organisation == m.Organisation {
				t.runInbound(from.Member, to.Member, tests, rules)
				t.runQueries(from.Member, to.Member, tests)
			} else if from.Organisation == m.Organisation {
				t.runOutbound(from.Member, to.Member, tests, rules)
			}
		}
	}
}

// sharesLAN reports whether two members reach each other through the LAN of their site, and not through the mesh.
func (m Member) sharesLAN(other Member) bool {
	return m.Organisation == other.Organisation && m.Site == other.Site && !m.Standalone && !other.Standalone
}

// filteredPairs pairs the sources of one member with the given destinations at another member, and returns the pairs
// whose traffic a gateway filters. Each pair is {source, destination}. Within one LAN, only the traffic from or to
// an attached peer passes a gateway.
func filteredPairs(from, to Member, destinations []netip.Prefix) (ends [][2]netip.Prefix) {
	for _, source := range slices.Concat(from.Prefixes, from.Attached) {
		for _, destination := range destinations {
			attached := slices.Contains(from.Attached, source) || slices.Contains(to.Attached, destination)
			sameFamily := source.Addr().Is4() == destination.Addr().Is4()
			passesGateway := attached || !from.sharesLAN(to)
			if source != destination && sameFamily && passesGateway {
				ends = append(ends, [2]netip.Prefix{source, destination})
			}
		}
	}
	return ends
}

// inboundAt makes the filter of a member for the connections from one other member. at is At or EnforcedAt.
func inboundAt(at func(Member, []Rule, []Member) Filter, to Member, rules []Rule, from Member) Filter {
	if from.sharesLAN(to) {
		return at(to, rules, nil).Inside()
	}
	return at(to, rules, []Member{from})
}

// runInbound runs the tests for all connections that a gateway filters from one member to a member of this organisation.
func (t *tester) runInbound(from, to Member, testRules, rules []Rule) {
	toSite := filteredPairs(from, to, slices.Concat(to.Prefixes, to.Attached))
	toAll, toOffered := toSite, toSite
	if to.isExit() {
		toAll = slices.Concat(toSite, filteredPairs(from, to, t.internet))
		toOffered = slices.Concat(toSite, filteredPairs(from, to, cidr.Difference(t.internet, to.Closed.all())))
	}
	var filter *Filter // built when the first test matches a flow
	t.steps -= len(testRules)
	tests := inboundAt(At, to, testRules, from)
	for _, test := range tests.Rules {
		ends := toAll
		namesAddresses := test.To.Prefix.Bits() > 0
		switch {
		case test.To.Site != "": // a test for the site of an exit is not about the internet behind that exit
			ends = toSite
		case test.Allow && !namesAddresses: // the exit's own addresses are not the internet that it offers
			ends = toOffered
		}
		for _, set := range tests.covered(test, ends) {
			if filter == nil {
				t.steps -= len(rules) + len(to.Default)
				filter = new(inboundAt(EnforcedAt, to, slices.Concat(rules, to.Default), from))
			}
			t.run(test, set, *filter)
			// The host may forward any port of a public address, which Public then skips. So only a test for allow counts on it.
			if test.Allow && filter.Public != nil {
				t.run(test, set, *filter.Public)
			}
		}
	}
}

// run searches a set of flows for a flow that does not get the verdict of the test, unless the test has failed already.
func (t *tester) run(test Rule, set flowSet, filter Filter) {
	t.tried[test.Line] = true
	if t.failed[test.Line] != nil {
		return
	}
	wrongVerdict := !test.Allow
	if flow, found := filter.find(set, wrongVerdict, &t.steps); found {
		t.failed[test.Line] = explain(describe(flow), filter.Match(flow))
	}
}

// runOutbound runs the tests for all connections from a member to a member of another organisation.
func (t *tester) runOutbound(from, to Member, testRules, rules []Rule) {
	if to.isExit() {
		to.Internet = t.internet
	}
	var ends [][2]netip.Prefix
	for _, source := range from.Prefixes {
		for _, destination := range to.destinations(Who{}) { // the zero Who means any
			if source.Addr().Is4() == destination.Addr().Is4() {
				ends = append(ends, [2]netip.Prefix{source, destination})
			}
		}
	}
	t.steps -= len(testRules) + len(rules)
	tests := outboundAt(from, testRules, []Member{to})
	filter := outboundAt(from, rules, []Member{to})
	for _, test := range tests.Rules {
		for _, set := range tests.covered(test, ends) {
			t.run(test, set, filter)
		}
	}
}

// runQueries runs the tests for the DNS queries of a member to another site. It also notes in t.answering if that site
// answers a source to which a test denies all connections.
func (t *tester) runQueries(from, to Member, tests []Rule) {
	if from.Organisation == to.Organisation && from.Site == to.Site {
		return // a site may always query itself
	}
	for _, test := range tests {
		deniesAllProtocols := test.Inbound() && !test.Allow && test.Protocol == 0
		hasNarrowEnd := test.From.Prefix.IsValid() || test.To.Internet || test.namesCertificate()
		// The operator may expect such a test to cover the queries for the domains of the site too.
		deniesDomain := len(to.Domains) > 0 && deniesAllProtocols && !hasNarrowEnd
		concernsQueries := test.To.DNS || deniesDomain
		if !concernsQueries || !to.isDestination(test.To) || !from.is(test.From) {
			continue
		}
		t.steps -= len(t.file.Rules)
		r := MatchQuery(to, slices.Concat(t.file.Rules, to.Default), from)
		if deniesDomain {
			// The operator needs a warning only if no explicit rule for dns has allowed the query.
			if r.Allow && !r.To.DNS {
				t.answering[test.Line] = to.Site
			}
			continue
		}
		t.tried[test.Line] = true
		if r.Allow != test.Allow {
			t.failed[test.Line] = explain(fmt.Sprintf("a DNS query from site %s to site %s", from.Site, to.Site), r)
		}
	}
}

// covered returns the flows between pairs of prefixes that a rule matches.
func (f Filter) covered(r Rule, ends [][2]netip.Prefix) (sets []flowSet) {
	for _, e := range ends {
		for _, p := range protocolKinds {
			sets = append(sets, f.matched(r, allFlows(e[0], e[1], p))...)
		}
	}
	return sets
}

func describe(c Flow) string {
	flow := fmt.Sprintf("%v from %v to %v", c.Protocol, c.From, c.To)
	if c.Port != 0 {
		flow += fmt.Sprint(" port ", c.Port)
	}
	return flow
}

// explain returns the error of a failed test, which says how rule r has decided a flow. A rule with line 0 is not in the
// file, but is the default verdict.
func explain(flow string, r Rule) error {
	switch {
	case r.Line == 0 && !r.Allow:
		return fmt.Errorf("%s is denied: %s", flow, r.Text)
	case r.Line == 0:
		return fmt.Errorf("no rule matches %s, so it is allowed", flow)
	case r.Allow:
		return fmt.Errorf("line %d allows %s", r.Line, flow)
	}
	return fmt.Errorf("line %d denies %s", r.Line, flow)
}
