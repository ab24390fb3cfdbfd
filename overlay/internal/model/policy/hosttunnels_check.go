package policy

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Check and Diff examine pairs of members. This file adds the flows with an address behind a host tunnel that no member has.
// They get the whole filter of that tunnel's gateway, because a rule for any site may match such an address.

// maxRouted limits the prefixes of WithRoutes, because Check and Diff examine all their pairs.
const maxRouted = 32

// WithRoutes adds the prefixes behind the routers of the host tunnels, so that Check and Diff cover them too.
// Summaries stand for more than maxRouted prefixes.
func (t HostTunnels) WithRoutes(routed []netip.Prefix) HostTunnels {
	routed = slices.DeleteFunc(cidr.Normalize(routed), func(p netip.Prefix) bool { return p.Addr().IsLinkLocalUnicast() })
	for len(routed) > maxRouted {
		for i, p := range routed {
			routed[i] = netip.PrefixFrom(p.Addr(), max(p.Bits()-1, 0)).Masked()
		}
		routed = cidr.Normalize(routed)
	}
	t.ungranted = cidr.Normalize(slices.Concat(t.ungranted, cidr.Intersect(routed, t.unattributed)))
	return t
}

// tunnelFlows are the flows between two prefixes, of which at least one is in HostTunnels.ungranted.
// That prefix has the gateway of the tunnel as its member.
type tunnelFlows struct {
	from, to            *Member
	source, destination netip.Prefix
}

// tunnelFlowsOf returns the flows between the ungranted addresses of a gateway and all addresses that it can forward them to.
// toOthers end at other sites, and toSelf are the rest.
func tunnelFlowsOf(self *Member) (toSelf, toOthers []tunnelFlows) {
	t := self.HostTunnels
	add := func(list *[]tunnelFlows, f tunnelFlows) {
		if f.source.Addr().Is4() == f.destination.Addr().Is4() {
			*list = append(*list, f)
		}
	}
	for _, p := range t.ungranted {
		for _, q := range self.Prefixes {
			add(&toSelf, tunnelFlows{self, self, p, q})
			add(&toSelf, tunnelFlows{self, self, q, p})
		}
		for _, q := range t.ungranted {
			if isOneHost := p == q && p.IsSingleIP(); !isOneHost {
				add(&toSelf, tunnelFlows{self, self, p, q})
			}
		}
		for i := range t.others {
			other := &t.others[i]
			for _, q := range cidr.Intersect(other.Prefixes, t.behind) {
				add(&toOthers, tunnelFlows{self, other, p, q})
				add(&toSelf, tunnelFlows{other, self, q, p})
			}
		}
	}
	return toSelf, toOthers
}

// tunnelFilter returns the filter that the gateway self enforces on its host tunnels under the rules of a file.
func tunnelFilter(self Member, signed []Rule) Filter {
	rules := slices.Concat(signed, self.Default)
	return GatewayFilter(self, rules, rules, nil).Inside()
}

// runTunnels runs the tests for the flows of tunnelFlowsOf.
//
// A test for a site or a prefix covers the addresses that it is known to have, as an allow rule does. If a test for deny would fail
// for the further sources that a deny rule matches, that is only noted, because the operator may know who has those addresses.
func (t *tester) runTunnels(self Member) {
	toSelf, toOthers := tunnelFlowsOf(&self)
	filter := tunnelFilter(self, t.file.Rules)
	// covered returns the flows that a test matches as a rule with the given verdict.
	covered := func(test Rule, allow bool) []flowSet {
		t.steps -= pairSteps + len(toSelf) + len(toOthers)
		test.Allow = allow
		rules := []Rule{test}
		here, there := newBesideMeshBuilder(self), newBesideMeshBuilder(self)
		here.addToThisSite(rules)
		there.addToOtherSites(rules, rules)
		return slices.Concat(here.filter.coveredOf(toSelf), there.filter.coveredOf(toOthers))
	}
	for _, test := range t.file.Tests {
		if t.steps < 0 {
			return
		}
		for _, set := range covered(test, true) {
			t.run(test, set, filter)
		}
		if test.Allow || test.From == (Who{}) || !self.HostTunnels.hasRouter {
			continue
		}
		for _, set := range covered(test, false) {
			if flow, found := filter.find(set, true, &t.steps); found && t.translated[test.Line] == nil {
				t.translated[test.Line] = explain(describe(flow), filter.Match(flow))
			}
		}
	}
}

// coveredOf returns the parts of some flows that any rule matches.
func (f Filter) coveredOf(flows []tunnelFlows) (sets []flowSet) {
	var ends [][2]netip.Prefix
	for _, flow := range flows {
		ends = append(ends, [2]netip.Prefix{flow.source, flow.destination})
	}
	for _, r := range f.Rules {
		sets = append(sets, f.covered(r, ends)...)
	}
	return sets
}

// compareTunnels records the flows of tunnelFlowsOf whose verdict changes. They need neither a grant nor an import.
func (d *differ) compareTunnels(self *transition, before, after State) {
	oldFilter, newFilter := tunnelFilter(self.before, before.Rules), tunnelFilter(self.after, after.Rules)
	toSelf, toOthers := tunnelFlowsOf(&self.Member)
	for _, f := range slices.Concat(toSelf, toOthers) {
		d.split(f.source, f.destination, oldFilter, newFilter, func(set flowSet, allowedBefore, allowedAfter bool) {
			if allowedAfter != allowedBefore {
				d.add(allowedAfter, f.from.describe(set.from), f.to.describe(set.to), set)
			}
		})
	}
}
