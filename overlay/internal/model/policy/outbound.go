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
	for _, r := range rules {
		if !r.Outbound || !self.is(r.From) {
			continue
		}
		r.From = Who{Prefix: r.From.Prefix} // a name of self matches every source here, so only a prefix still restricts
		f.Rules = append(f.Rules, r)
		if self.impliesOverlay(r.From.Prefix) {
			// A rule for the single address of self also covers its overlay address.
			r.From.Prefix = self.overlayPrefix()
			f.Rules = append(f.Rules, r)
		}
		if _, done := f.Targets[r.To]; done {
			continue
		}
		var targets []netip.Prefix
		for _, peer := range peers {
			if peer.Organisation != self.Organisation && peer.Organisation != "" {
				targets = append(targets, peer.destinations(r.To)...)
			}
		}
		f.Targets[r.To] = cidr.Sorted(targets)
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
