package reconcile

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// held returns the prefixes that must not follow a default route. It leaves out a prefix that contains a validated
// endpoint or a seed, unless the host has a more specific route to it: that gateway would be cut off.
func (c *Reconciler) held(in engine.Inputs, d engine.Desired) []netip.Prefix {
	routable := make(map[netip.Prefix]bool, len(d.Held))
	for _, p := range d.Held {
		routable[p] = true
	}
	facts := c.cfg.Host.Facts()
	held := slices.DeleteFunc(c.ofOtherSites(in), func(p netip.Prefix) bool { return routable[p] || !facts.NeedsGuard(p) })

	addrs := slices.Concat(c.cfg.Peers.ValidatedEndpoints(), c.cfg.Discovery.Seeds())
	host := func(a netip.AddrPort) netip.Addr { return a.Addr().Unmap() }
	slices.SortFunc(addrs, func(a, b netip.AddrPort) int { return host(a).Compare(host(b)) })
	held = slices.DeleteFunc(append(held, d.Held...), func(p netip.Prefix) bool {
		return slices.ContainsFunc(cidr.Within(p, addrs, host), func(a netip.AddrPort) bool { return !c.cfg.Host.Keeps(host(a), p) })
	})
	return append(held, c.cfg.Self.Block)
}

// ofOtherSites returns the accepted parts of what other sites announce or may announce. A grant counts while its
// owner has withdrawn the route, and needs no memory across restarts. Prefixes that overlap a grant of this site are
// left out.
func (c *Reconciler) ofOtherSites(in engine.Inputs) (out []netip.Prefix) {
	own, org := slices.Clone(c.cfg.Self.Granted()), c.cfg.Self.Chain().Delegation.Organisation
	for _, a := range in.Announcements {
		list := &out
		if a.Site == in.Site && a.Org == org {
			list = &own
		} else if a.Left {
			continue
		}
		for _, g := range a.Grants {
			*list = append(*list, g.Prefix)
		}
		for _, r := range a.Routes {
			*list = append(*list, r.Prefix)
		}
	}
	if len(in.Accept) > 0 {
		out = slices.Concat(coveredBy(out, in.Accept), coveredBy(in.Accept, out))
	}
	return slices.DeleteFunc(out, func(p netip.Prefix) bool { return slices.ContainsFunc(own, p.Overlaps) })
}

// coveredBy returns those of the prefixes that lie within one of list.
func coveredBy(prefixes, list []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(prefixes), func(p netip.Prefix) bool { return !cidr.CoveredBy(p, list) })
}
