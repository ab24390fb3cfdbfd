package policy

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// outboundAt makes the filter for the connections from the member self to other organisations. It keeps the outbound
// rules whose source may be behind self, and resolves their destinations to addresses of the peers of other organisations.
func outboundAt(self Member, rules []Rule, peers []Member) Filter {
	f := Filter{Targets: make(map[Who][]netip.Prefix)}
	rules = slices.DeleteFunc(slices.Clone(rules), func(r Rule) bool { return !r.Outbound || !self.is(r.From) })
	if len(rules) == 0 {
		return f
	}
	peers = slices.DeleteFunc(slices.Clone(peers), func(m Member) bool { return m.Organisation == self.Organisation || m.Organisation == "" })
	deniedFrom, deniedTo := deniedPrefixes(rules)
	for _, r := range rules {
		r.From = Who{Prefix: r.From.Prefix} // a name of self matches every source here, so only a prefix still restricts
		if _, done := f.Targets[r.To]; !done {
			var targets []netip.Prefix
			for _, peer := range peers {
				targets = append(targets, peer.destinations(r.To)...)
			}
			f.Targets[r.To] = cidr.Sorted(targets)
		}
		if !r.Allow && r.To.Prefix.IsValid() {
			r.To = withOverlays(f.Targets, r.To, overlaysWithin(r.To.Prefix, deniedTo, peers...))
		}
		f.Rules = append(f.Rules, r)
		deniesAllGrants := !r.Allow && overlaysWithin(r.From.Prefix, deniedFrom, self) != nil
		if deniesAllGrants || self.impliesOverlay(r.From.Prefix) {
			// The rule is for all addresses of self, so a copy covers its overlay address.
			r.From.Prefix = self.overlayPrefix()
			f.Rules = append(f.Rules, r)
		}
	}
	return f
}

// destinations returns the addresses behind a member that the destination of an outbound rule stands for.
func (m Member) destinations(w Who) []netip.Prefix {
	switch {
	case !m.is(w) || !m.holds(w.Holder):
		return nil
	case w.Internet:
		return m.Internet
	case w.Named():
		return m.Prefixes
	}
	all := slices.Concat(m.Prefixes, m.Internet)
	if !w.Prefix.IsValid() { // the destination is any
		return all
	}
	within := cidr.Intersect(all, []netip.Prefix{w.Prefix})
	if m.Standalone && m.impliesOverlay(w.Prefix) {
		within = append(within, m.overlayPrefix())
	}
	return within
}

// Outbound returns the filter for the connections that the site opens to other organisations.
func (f Filter) Outbound() Filter {
	return Filter{Rules: f.OutboundRules, Targets: f.OutboundTargets, Observer: f.Observer}
}
