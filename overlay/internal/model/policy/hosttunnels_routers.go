package policy

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// A router behind a host tunnel may translate its networks to its tunnel address, so a deny rule for one of those networks
// covers that address too. The router's routing protocols have the same source. They end at this host or stay on the link,
// so the rule spares them there.

// linkScope has the destinations that no router forwards a translated packet to.
var linkScope = []netip.Prefix{
	netip.MustParsePrefix("224.0.0.0/24"), netip.MustParsePrefix("255.255.255.255/32"),
	netip.MustParsePrefix("fe80::/10"), netip.MustParsePrefix("ff02::/16"),
}

// exceptRouting has all that a rule can name, without BGP (179), RIP (520 and 521) and BFD (3784, 3785 and 4784).
// OSPF is an IP protocol of its own.
var exceptRouting = []Rule{
	{Protocol: ICMP}, {Protocol: SCTP},
	{Protocol: TCP, Low: 1, High: 178}, {Protocol: TCP, Low: 180, High: math.MaxUint16},
	{Protocol: UDP, Low: 1, High: 519}, {Protocol: UDP, Low: 522, High: 3783},
	{Protocol: UDP, Low: 3786, High: 4783}, {Protocol: UDP, Low: 4785, High: math.MaxUint16},
}

// routersOf returns the tunnel addresses outside p to which a router may translate a source in p.
func (t HostTunnels) routersOf(p netip.Prefix) (addresses []netip.Prefix) {
	leadsToSource := func(route netip.Prefix) bool {
		isDefault := route.Bits() <= 1 // a default route, or half of one, does not say what is behind the router
		if isDefault || !route.Overlaps(p) {
			return false
		}
		longer := slices.DeleteFunc(slices.Clone(t.known), func(q netip.Prefix) bool { return q.Bits() <= route.Bits() })
		return len(cidr.Difference(cidr.Intersect([]netip.Prefix{route}, []netip.Prefix{p}), longer)) > 0
	}
	for _, r := range t.routers {
		// The route to the subnet of the tunnel leads to no further network.
		isBehind := func(route netip.Prefix) bool { return leadsToSource(route) && !t.isTunnelSubnet(route, r.Addresses) }
		if slices.ContainsFunc(r.Networks, isBehind) {
			addresses = append(addresses, r.Addresses...)
		}
	}
	addresses = slices.DeleteFunc(addresses, func(q netip.Prefix) bool { return q.Addr().Is4() != p.Addr().Is4() })
	return cidr.Difference(cidr.Normalize(addresses), []netip.Prefix{p})
}

// isTunnelSubnet reports whether p has only the addresses of the two ends of a tunnel, or link-local addresses.
func (t HostTunnels) isTunnelSubnet(p netip.Prefix, far []netip.Prefix) bool {
	return len(cidr.Subtract(p, slices.Concat(far, t.host, linkScope))) == 0
}

// denyRouters adds the copies of a deny rule for a prefix that cover the routers in front of that prefix.
// The destination of r is resolved already.
func (b *besideMeshBuilder) denyRouters(r Rule) {
	t := b.self.HostTunnels
	if r.Allow || !r.From.Prefix.IsValid() {
		return
	}
	sources := t.routersOf(r.From.Prefix)
	if len(sources) == 0 {
		return
	}
	destinations, isGroup := b.filter.Targets[r.To]
	switch {
	case isGroup:
	case r.To.Prefix.IsValid():
		destinations = []netip.Prefix{r.To.Prefix}
	default:
		destinations = everywhere
	}
	destinations = cidr.Difference(destinations, linkScope)
	// No real site can have the names of these groups.
	r.From = Who{Site: fmt.Sprint("/routers of ", r.From.Prefix)}
	b.filter.Groups[r.From] = sources
	target := func(prefixes []netip.Prefix) Who {
		w := Who{Site: fmt.Sprint("/from routers ", len(b.filter.Targets))}
		b.filter.Targets[w] = prefixes
		return w
	}
	if beyond := cidr.Difference(destinations, t.host); len(beyond) > 0 {
		r.To = target(beyond)
		b.filter.Rules = append(b.filter.Rules, r)
	}
	here := cidr.Intersect(destinations, t.host)
	if len(here) == 0 {
		return
	}
	r.To = target(here)
	for _, service := range exceptRouting {
		part := r
		part.Protocol = service.Protocol
		part.Low, part.High = max(r.Low, service.Low), min(cmp.Or(r.High, service.High), cmp.Or(service.High, r.High))
		if (r.Protocol == 0 || r.Protocol == service.Protocol) && part.Low <= part.High {
			b.filter.Rules = append(b.filter.Rules, part)
		}
	}
}
