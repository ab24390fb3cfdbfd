package router

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

func (h *kernel) LANAddresses(announced []netip.Prefix) (out []netip.Addr) {
	facts := withoutAttached(h.Facts(), h.attachments())
	lans := h.cfg.Map.Within(announced...).Behind(announced) // a mapped prefix is replaced by its real addresses
	for _, p := range lans {
		if a := ownAddress(facts, p); a.IsValid() && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// siteRoutes is how this host routes the attached prefixes of its site. An attached peer may be connected to any gateway of
// the site, or to none, and each gateway must send its packets to the right place.
type siteRoutes struct {
	// viaLAN are the routes to the peers that are connected to another gateway. The routes lead through the LAN, so that both
	// directions of a connection pass the conntrack table, the ACL and the mapping of that gateway.
	viaLAN []hostnet.LANRoute
	// elsewhere are the attached prefixes of the other gateways.
	elsewhere []netip.Prefix
	// unreachable are the prefixes that need an unreachable route, because they would follow a default route while their peer
	// is disconnected.
	unreachable []netip.Prefix
}

// routeSite decides how this host routes the attached prefixes of all gateways of its site.
// onHost are the facts without the mapping.
func routeSite(want State, onHost hostnet.Facts) (s siteRoutes) {
	m := want.Site
	lans := m.Map.Within(m.Self.Announced...).Behind(m.Self.Announced) // the announced prefixes, with their real addresses
	taken := m.Self.Connected()                                        // the prefixes that have a route already
	for _, r := range want.LAN {
		taken = append(taken, r.Prefix)
	}
	for _, other := range m.Redundant() {
		for _, a := range other.Attached {
			p := a.Prefix
			// The grant of another gateway must not take a public range, or a prefix of another site, from this host.
			isForeignPublic := !cidr.CoveredBy(p, m.Self.Granted) && !p.Addr().IsPrivate()
			if isForeignPublic || slices.ContainsFunc(want.Routes, p.Overlaps) {
				continue
			}
			s.elsewhere = append(s.elsewhere, p)
			_, daemonWins := onHost.Preferred(p) // a routing daemon has a better route
			reachable := a.Connected && other.Alive
			if daemonWins || !reachable || slices.Contains(taken, p) {
				continue
			}
			if r, ok := routeVia(other, p, lans, onHost); ok {
				s.viaLAN = append(s.viaLAN, r)
				taken = append(taken, p)
			}
		}
	}
	s.elsewhere = cidr.Sorted(s.elsewhere)
	attached := slices.Clone(s.elsewhere)
	for _, a := range m.Self.Attached {
		attached = append(attached, a.Prefix)
	}
	// All attached prefixes and their pools get an unreachable route, if they would otherwise follow a default route.
	candidates := cidr.Sorted(append(attached, addressPools(lans, attached)...))
	s.unreachable = slices.DeleteFunc(candidates, func(p netip.Prefix) bool { return !onHost.NeedsGuardRoute(p) })
	return s
}

// routeVia returns the route for p through a gateway's address in one of the LANs.
func routeVia(gateway site.Member, p netip.Prefix, lans []netip.Prefix, onHost hostnet.Facts) (hostnet.LANRoute, bool) {
	for _, hop := range gateway.NextHops {
		r := hostnet.LANRoute{Prefix: p, Via: hop}
		if hop.Is4() != p.Addr().Is4() || !cidr.CoveredBy(cidr.Host(hop), lans) {
			continue
		}
		if _, err := onHost.CheckLAN(r); err == nil {
			return r, true
		}
	}
	return hostnet.LANRoute{}, false
}

// addressPools returns the announced subnets from which attached hosts have their addresses. It leaves out a prefix that is
// larger than one subnet, because such a prefix may also contain networks behind the default route.
func addressPools(announced, attached []netip.Prefix) []netip.Prefix {
	const subnet4, subnet6 = 24, 64
	return slices.DeleteFunc(slices.Clone(announced), func(p netip.Prefix) bool {
		tooLarge := p.Bits() < subnet4
		tooLargeForIPv6 := p.Addr().Is6() && p.Bits() < subnet6
		isHostWithin := func(a netip.Prefix) bool { return a.IsSingleIP() && cidr.Covers(p, a) }
		return tooLarge || tooLargeForIPv6 || !slices.ContainsFunc(attached, isHostWithin)
	})
}
