package hostnet

import (
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Outside has one IPv4 and one IPv6 address of the internet, for route lookups that should find the default route.
// They are the addresses of a.root-servers.net. No packet is ever sent there.
var Outside = [...]netip.Addr{netip.MustParseAddr("198.41.0.4"), netip.MustParseAddr("2001:503:ba3e::2:30")}

// BypassRoute is a policy route that keeps the tunnel's own UDP packets out of the tunnel.
//
// The endpoint of a peer may lie within a prefix that is routed into the overlay. For example, a site announces
// 203.0.113.0/24, and its gateway has the endpoint 203.0.113.1. The encrypted packets for that endpoint would enter the
// overlay again. A bypass route sends them along the route that the host would use without the overlay.
// Other traffic of this host does not use bypass routes.
type BypassRoute struct {
	// To is the destination, mostly one address.
	To netip.Prefix
	// Via is the next hop. It is the zero value on a point-to-point link, such as PPP.
	Via netip.Addr
	// Interface is the outgoing interface. If it is empty, the route is an exception within a shorter bypass route:
	// the packets for To follow the host's own routes.
	Interface string
	// Source is the address that the packets leave from; the zero value leaves
	// the choice to the kernel.
	Source netip.Addr
	// MTU of the path in bytes, 0 for that of the interface.
	MTU int
}

// String names the next hop and the interface.
func (w BypassRoute) String() string {
	if w.Via.IsValid() {
		return fmt.Sprintf("%v on %s", w.Via, w.Interface)
	}
	return w.Interface
}

// validate checks the route without looking at the host.
func (w BypassRoute) validate() error {
	if err := (Route{Prefix: w.To, Source: w.Source, MTU: w.MTU}).validate(); err != nil {
		return err
	}
	switch {
	case w.To.Bits() == 0:
		return fmt.Errorf("route to %v: a default route", w.To)
	case w.Via.IsValid() && w.Via.Is4() != w.To.Addr().Is4():
		return fmt.Errorf("route to %v via %v: of different families", w.To, w.Via)
	case w.Interface != "" && !validLinkName(w.Interface):
		return fmt.Errorf("route to %v: %q is not an interface name", w.To, w.Interface)
	}
	return nil
}

// BypassTo returns the routes on which this host can send packets to all of p without the overlay, best first.
// They derive from the host's longest routes that contain p, ordered by metric. If only a default route contains p,
// the source-specific default routes follow. The result is empty if p is directly connected or has no route.
func (f Facts) BypassTo(p netip.Prefix) []BypassRoute {
	covers := func(r HostRoute) bool {
		return r.Prefix.Bits() <= p.Bits() && r.Prefix.Contains(p.Addr()) && !f.isOverlay(r.Interface)
	}
	longest := -1
	var routes []HostRoute
	for r := range f.Routes.Covering(p) { // the longest prefix comes first
		if covers(r) && r.Prefix.Bits() >= longest {
			longest = r.Prefix.Bits()
			routes = append(routes, r)
		}
	}
	if longest <= 0 { // the main table has only a default route for p, or no route
		for _, r := range f.SourceDefaults {
			if covers(r) {
				routes = append(routes, r)
			}
		}
	}
	var out []BypassRoute
	for _, r := range routes {
		i, ok := f.Interface(r.Interface)
		if !ok || i.Loopback { // an unreachable or blackhole route
			continue
		}
		if r.Protocol == ProtocolKernel && !r.NextHop.IsValid() {
			return nil // p is directly connected
		}
		w := BypassRoute{To: p, Via: r.NextHop, Interface: r.Interface, Source: r.Source, MTU: r.MTU}
		same := func(o BypassRoute) bool { return o.Via == w.Via && o.Interface == w.Interface }
		if !slices.ContainsFunc(out, same) {
			out = append(out, w)
		}
	}
	return out
}

// maxWithin bounds the number of routes that BypassAround returns for one prefix.
const maxWithin = 256

// BypassAround returns the routes that let the tunnel's packets reach all of p as if p were not routed into the overlay.
// The first is the best bypass route for p. That route would hide the host's longer routes inside p, so an exception
// follows for each of them. The result is empty if a collision keeps p out of the overlay anyway, if p has no route,
// or if there are too many exceptions.
func (f Facts) BypassAround(p netip.Prefix) []BypassRoute {
	candidates := f.BypassTo(p)
	if _, collides := f.Collision(p); collides || len(candidates) == 0 {
		return nil
	}
	out := candidates[:1]
	for _, routes := range []iter.Seq[HostRoute]{f.Routes.Within(p), slices.Values(f.LAN)} {
		for r := range routes {
			exception := BypassRoute{To: r.Prefix}
			isSubnet := r.Prefix.Bits() > p.Bits() && p.Contains(r.Prefix.Addr())
			if isSubnet && !f.isOverlay(r.Interface) && !slices.Contains(out, exception) {
				out = append(out, exception)
			}
			if len(out) > maxWithin {
				return nil
			}
		}
	}
	return out
}

// Routers returns the next hops of all routes that do not lead into the overlay.
func (f Facts) Routers() []netip.Addr {
	var out []netip.Addr
	for r := range f.Routes.hops() {
		if r.NextHop.IsValid() && !f.isOverlay(r.Interface) && !slices.Contains(out, r.NextHop) {
			out = append(out, r.NextHop)
		}
	}
	return out
}

// IsConnectedOrHostRouted reports whether addr is directly connected or has a foreign host route. Such an address needs no bypass route,
// because no route of the overlay is more specific.
func (f Facts) IsConnectedOrHostRouted(addr netip.Addr) bool {
	hasHostRoute := len(f.Routes.exact(cidr.Host(addr))) > 0
	inSubnet := func(a Address) bool { return a.Prefix.Masked().Contains(addr) }
	isConnected := func(i Interface) bool { return !i.Ours && !i.Loopback && slices.ContainsFunc(i.Addresses, inSubnet) }
	return hasHostRoute || slices.ContainsFunc(f.Interfaces, isConnected)
}

// HasBypass reports whether the mesh's own packets have a bypass route to addr.
func (f Facts) HasBypass(addr netip.Addr) bool { _, ok := f.BypassFor(addr); return ok }

// BypassFor returns the installed bypass route to addr.
func (f Facts) BypassFor(addr netip.Addr) (BypassRoute, bool) {
	i := slices.IndexFunc(f.Bypass, func(w BypassRoute) bool { return w.To.IsSingleIP() && w.To.Addr() == addr && w.Interface != "" })
	if i < 0 {
		return BypassRoute{}, false
	}
	return f.Bypass[i], true
}

// planBypass chooses the bypass routes, sorted by destination. The first choice for a destination wins:
//  1. the routes in failovers, which uplink failover has chosen (Host.PreferBypass), as long as the host still has them,
//  2. the host's best route to each of addrs, the endpoints of peers,
//  3. the routes of BypassAround for each prefix of around.
func (f Facts) planBypass(addrs []netip.Addr, around []netip.Prefix, failovers map[netip.Addr]BypassRoute) []BypassRoute {
	chosen := make(map[netip.Prefix]BypassRoute)
	add := func(routes []BypassRoute) {
		for _, w := range routes {
			familyEnabled := f.IPv6 || w.To.Addr().Is4()
			if _, exists := chosen[w.To]; !exists && familyEnabled {
				chosen[w.To] = w
			}
		}
	}
	for a, failover := range failovers {
		if !f.IsConnectedOrHostRouted(a) && slices.Contains(f.BypassTo(cidr.Host(a)), failover) {
			add([]BypassRoute{failover})
		}
	}
	for _, a := range addrs {
		if routes := f.BypassTo(cidr.Host(a)); len(routes) > 0 && !f.IsConnectedOrHostRouted(a) {
			add(routes[:1])
		}
	}
	for _, p := range around {
		add(f.BypassAround(p))
	}
	return slices.SortedFunc(maps.Values(chosen), func(a, b BypassRoute) int { return a.To.Compare(b.To) })
}
