package hostnet

import (
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Outside are addresses that the default routes lead to, one for each family:
// those of a.root-servers.net. Nothing is ever sent there.
var Outside = [...]netip.Addr{netip.MustParseAddr("198.41.0.4"), netip.MustParseAddr("2001:503:ba3e::2:30")}

// BypassRoute is a policy route that takes the mesh's own UDP packets for a prefix past the overlay, whatever
// is routed into it. Other traffic of this host does not use it.
type BypassRoute struct {
	// To is the destination, mostly one address.
	To netip.Prefix
	// Via is the next hop; the zero value if the line has no others than its
	// two ends, as PPP.
	Via netip.Addr
	// Interface is the outgoing interface. Empty means that the host's own
	// routes decide: an exception within a shorter prefix.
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

// BypassTo returns the routes on which packets of this host can leave for all of p without the overlay,
// the host's own choice first: those of its longest route that contains p, by metric, and among
// default routes also the source-specific ones. It is empty if p is directly connected, or if there is
// no route.
func (f Facts) BypassTo(p netip.Prefix) []BypassRoute {
	covers := func(r HostRoute) bool {
		return r.Prefix.Bits() <= p.Bits() && r.Prefix.Contains(p.Addr()) && !f.ours(r.Interface)
	}
	bits := -1
	var routes []HostRoute
	for r := range f.Routes.Covering(p) {
		if covers(r) && r.Prefix.Bits() >= bits {
			bits, routes = r.Prefix.Bits(), append(routes, r)
		}
	}
	if bits <= 0 {
		routes = append(routes, slices.DeleteFunc(slices.Clone(f.ByRule), func(r HostRoute) bool { return !covers(r) })...)
	}
	var out []BypassRoute
	for _, r := range routes {
		i, ok := f.Interface(r.Interface)
		if !ok || i.Loopback { // an unreachable or blackhole route
			continue
		}
		if r.Protocol == ProtocolKernel && !r.NextHop.IsValid() {
			return nil // the network of an address
		}
		w := BypassRoute{To: p, Via: r.NextHop, Interface: r.Interface, Source: r.Source, MTU: r.MTU}
		same := func(o BypassRoute) bool { return o.Via == w.Via && o.Interface == w.Interface }
		if !slices.ContainsFunc(out, same) {
			out = append(out, w)
		}
	}
	return out
}

// maxWithin bounds the exceptions of one prefix.
const maxWithin = 256

// BypassAround returns the first bypass route for all of p, with the host's longer routes inside p as
// exceptions. It is empty if the host's state keeps p out of the overlay, if there is no route, or if
// there are too many exceptions.
func (f Facts) BypassAround(p netip.Prefix) []BypassRoute {
	ways := f.BypassTo(p)
	if _, collides := f.Collision(p); collides || len(ways) == 0 {
		return nil
	}
	out := ways[:1]
	for _, routes := range []iter.Seq[HostRoute]{f.Routes.Within(p), slices.Values(f.LAN)} {
		for r := range routes {
			within := BypassRoute{To: r.Prefix}
			if r.Prefix.Bits() > p.Bits() && p.Contains(r.Prefix.Addr()) && !f.ours(r.Interface) && !slices.Contains(out, within) {
				out = append(out, within)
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
		if r.NextHop.IsValid() && !f.ours(r.Interface) && !slices.Contains(out, r.NextHop) {
			out = append(out, r.NextHop)
		}
	}
	return out
}

// Alone reports whether addr is directly connected or has a foreign host route. No route of the
// overlay is longer than these.
func (f Facts) Alone(addr netip.Addr) bool {
	return len(f.Routes.to(cidr.Host(addr))) > 0 ||
		slices.ContainsFunc(f.Interfaces, func(i Interface) bool {
			return !i.Ours && !i.Loopback && slices.ContainsFunc(i.Addresses, func(a Address) bool { return a.Prefix.Masked().Contains(addr) })
		})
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

// plan chooses the bypass routes to these addresses and around them. Other addresses get one only for
// uplink failover.
func (f Facts) plan(addrs []netip.Addr, around []netip.Prefix, failovers map[netip.Addr]BypassRoute) []BypassRoute {
	chosen := make(map[netip.Prefix]BypassRoute)
	add := func(ways []BypassRoute) {
		for _, w := range ways {
			if _, there := chosen[w.To]; !there && (f.IPv6 || w.To.Addr().Is4()) {
				chosen[w.To] = w
			}
		}
	}
	for a, failover := range failovers {
		if !f.Alone(a) && slices.Contains(f.BypassTo(netip.PrefixFrom(a, a.BitLen())), failover) {
			add([]BypassRoute{failover})
		}
	}
	for _, a := range addrs {
		if ways := f.BypassTo(netip.PrefixFrom(a, a.BitLen())); len(ways) > 0 && !f.Alone(a) {
			add(ways[:1])
		}
	}
	for _, p := range around {
		add(f.BypassAround(p))
	}
	return slices.SortedFunc(maps.Values(chosen), func(a, b BypassRoute) int { return a.To.Compare(b.To) })
}
