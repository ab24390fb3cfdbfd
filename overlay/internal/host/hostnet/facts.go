package hostnet

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Facts is an immutable snapshot of the host's network state; its methods are pure functions of it.
type Facts struct {
	// Interfaces in the order of their index.
	Interfaces []Interface
	// Routes of the main table that are not ours, of both families.
	Routes RouteTable
	// SourceDefaults are the default routes in other tables that policy routing selects for one source address of this host.
	// The Source of each route is that address.
	SourceDefaults []HostRoute
	// PolicyDefaults are the default routes in other tables than main that rules select for every source.
	PolicyDefaults []HostRoute
	// PolicyRoutes are the routes of all other tables than main that a foreign rule selects for some packets.
	PolicyRoutes []HostRoute
	// BeforeExit selects the packets of the foreign routing rules that precede the rules of Exit.
	BeforeExit []Selector
	// Bypass holds the installed bypass routes, see [Host.SetBypass].
	Bypass []BypassRoute
	// LAN are our routes through hosts of LANs. They collide with nothing.
	LAN []HostRoute
	// IPv6 is false if the host has no IPv6 or has it switched off, for all
	// interfaces or for the overlay interface.
	IPv6 bool
	// Distance is that of Config.
	Distance uint8
}

// Interface is a network interface of the host.
type Interface struct {
	Name  string
	Index int
	// Up says that the interface is switched on; Running that it has a carrier
	// as well.
	Up, Running bool
	// MTU in bytes.
	MTU int
	// Reach says what kind of network the interface leads to.
	Reach Reach
	// Virtual says whether the interface leads to containers or virtual machines.
	Virtual Virtual
	// Loopback and Ours mark the loopback and the overlay interface.
	Loopback, Ours bool
	// Bridge marks a bridge. Lower marks a port of a bridge or a bond, and the parent of a VLAN.
	Bridge, Lower bool
	// Addresses in the kernel's order.
	Addresses []Address
}

// Address is an address of an interface.
type Address struct {
	// Prefix is the address with the length of its network.
	Prefix netip.Prefix
	// A Tentative address has not passed duplicate address detection, either not yet or because another host has it.
	// A Deprecated address should start no new connection. A Temporary address changes every few hours (RFC 8981).
	Tentative, Deprecated, Temporary bool
}

// usable reports whether this address may be advertised to other hosts.
func (a Address) usable() bool {
	ip := a.Prefix.Addr()
	return ip.IsGlobalUnicast() && !a.Tentative && !a.Deprecated
}

// Kernel constants of rtnetlink.h that matter to readers of a HostRoute.
const (
	// ProtocolKernel is RTPROT_KERNEL: the kernel made the route itself, as
	// it does for the network of an address.
	ProtocolKernel = 2
	// ScopeUniverse is RT_SCOPE_UNIVERSE, which IPv6 routes always have.
	ScopeUniverse = 0
	// ScopeLink is RT_SCOPE_LINK: on a network that the host is plugged into.
	ScopeLink = 253
	// ScopeHost is RT_SCOPE_HOST: the host itself.
	ScopeHost = 254
)

// HostRoute is a route of the main table that is not ours.
type HostRoute struct {
	// Prefix is the destination; length 0 is a default route.
	Prefix netip.Prefix
	// Interface is the outgoing interface, "" if the route has none. A route with
	// several next hops is there once for each.
	Interface string
	// NextHop is the gateway, the zero value if the route has none.
	NextHop netip.Addr
	// Source is the preferred source address, and MTU the path MTU in bytes. Each is zero unless the route sets it.
	Source netip.Addr
	MTU    int
	// Metric, Protocol and Scope are the kernel's numbers.
	Metric, Protocol, Scope int
	// SourceSpecific says that a default route applies only to packets from some addresses.
	SourceSpecific bool
}

// String is like a line of `ip route`.
func (r HostRoute) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v", r.Prefix)
	if r.NextHop.IsValid() {
		fmt.Fprintf(&b, " via %v", r.NextHop)
	}
	if r.Interface != "" {
		fmt.Fprintf(&b, " dev %s", r.Interface)
	}
	fmt.Fprintf(&b, " proto %s", protocolName(r.Protocol))
	return b.String()
}

// protocolName returns the name of a route's protocol number (rtm_protocol), or else the number.
func protocolName(p int) string {
	switch p {
	case 1:
		return "redirect"
	case ProtocolKernel:
		return "kernel"
	case 3:
		return "boot"
	case 4:
		return "static"
	case 9:
		return "ra"
	case 12:
		return "bird"
	case 16:
		return "dhcp"
	case RouteProtocol:
		return "planetmesh"
	case 186:
		return "bgp"
	case 188:
		return "ospf"
	}
	return fmt.Sprint(p)
}

// isStatic reports whether a protocol is that of routes which an operator adds: RTPROT_BOOT or RTPROT_STATIC.
func isStatic(protocol int) bool { return protocol == 3 || protocol == 4 }

// isDynamic reports whether a protocol is that of a routing daemon: zebra, BIRD, Babel, or one of FRRouting's
// (include/uapi/linux/rtnetlink.h, and iproute2's rt_protos).
func isDynamic(protocol int) bool {
	const zebra, bird, babel, firstFRR, lastFRR = 11, 12, 42, 186, 198
	isFRR := protocol >= firstFRR && protocol <= lastFRR
	return protocol == zebra || protocol == bird || protocol == babel || isFRR
}

// Collision returns the network or route of this host that a route for p through the overlay would collide with:
//   - a connected network that equals or contains p,
//   - a route whose next hop is inside p, unless a longer route leads to that next hop,
//   - a route for exactly p whose metric is not above ours.
//
// Networks and routes inside p do not collide: the longest prefix wins, so they stay in use. Default routes, shorter
// routes and backup routes do not collide either, nor do the overlay's own addresses, nor the routes of routing
// daemons (see Preferred).
func (f Facts) Collision(p netip.Prefix) (HostRoute, bool) {
	ignoreNone := func(HostRoute) bool { return false }
	if r, ok := f.occupied(p, ignoreNone); ok {
		return r, true
	}
	return f.winningRoute(p, func(r HostRoute) bool { return !isDynamic(r.Protocol) })
}

// Preferred returns the route of a routing daemon for exactly p that the kernel prefers to one through the overlay.
func (f Facts) Preferred(p netip.Prefix) (HostRoute, bool) {
	return f.winningRoute(p, func(r HostRoute) bool { return isDynamic(r.Protocol) })
}

// Learned returns up to limit prefixes within p for which a routing daemon has a route outside of the overlay.
// It leaves out a prefix that lies within another result. Blackhole and unreachable routes do not count.
func (f Facts) Learned(p netip.Prefix, limit int) (found []netip.Prefix) {
	for r := range f.Routes.Within(p) {
		coveredByLast := len(found) > 0 && cidr.Covers(found[len(found)-1], r.Prefix) // Within yields a prefix before its parts
		if !isDynamic(r.Protocol) || coveredByLast {
			continue
		}
		if f.LeavesHost(r) {
			found = append(found, r.Prefix)
			if len(found) == limit {
				break
			}
		}
	}
	return found
}

// winningRoute returns the best route for exactly p that selects accepts and that wins over a route through the overlay.
func (f Facts) winningRoute(p netip.Prefix, selects func(HostRoute) bool) (HostRoute, bool) {
	for _, r := range f.Routes.exact(p.Masked()) {
		winsByMetric := r.Metric <= overlayMetric(f.Distance)
		if winsByMetric && r.Protocol != ProtocolKernel && isSpecific(r) && selects(r) {
			return r, true
		}
	}
	return HostRoute{}, false
}

// minSpecificBits is the length of the shortest prefix that leads to a particular network. Shorter prefixes, such as
// the 0.0.0.0/1 of VPN clients and 2000::/3, stand for a default route.
const minSpecificBits = 8

// NeedsGuard reports whether packets for p would follow a default route if p had no route of its own, and whether a
// Guard may stop them without cutting this host off from a network or a router. A pushed route counts as a default route.
func (f Facts) NeedsGuard(p netip.Prefix) bool {
	for r := range f.Routes.Covering(p) {
		isSummary := r.Prefix.Bits() < p.Bits() && r.Prefix.Bits() >= minSpecificBits
		if isSummary && !f.isOverlay(r.Interface) && !f.isPushed(r) {
			return false
		}
	}
	_, occupied := f.occupied(p, f.isPushed)
	return !occupied
}

// occupied is the part of Collision that is about connected networks and next hops. It skips the next hops of
// the ignored routes.
func (f Facts) occupied(p netip.Prefix, ignored func(HostRoute) bool) (HostRoute, bool) {
	if !p.IsValid() {
		return HostRoute{}, false
	}
	p = p.Masked()
	for _, i := range f.Interfaces {
		if i.Ours {
			continue
		}
		for _, a := range i.Addresses {
			if a.collides(p, i.Up) {
				return HostRoute{Prefix: a.Prefix.Masked(), Interface: i.Name, Protocol: ProtocolKernel, Scope: ScopeLink}, true
			}
		}
	}
	for r := range f.Routes.Covering(p) {
		if r.Protocol == ProtocolKernel && isSpecific(r) && !f.isOverlay(r.Interface) {
			return r, true
		}
	}
	for r := range f.Routes.hops() {
		if !p.Contains(r.NextHop) || isDynamic(r.Protocol) || f.isOverlay(r.Interface) {
			continue
		}
		if !f.HasLongerRoute(r.NextHop, p) && !ignored(r) { // a route for p would capture the next hop
			return r, true
		}
	}
	return HostRoute{}, false
}

// collides is Collision for a route. A route with Guest may lie within a connected network. It collides only if its
// address is that of this host or of a next hop, or if the host has a route for exactly that address that wins.
func (f Facts) collides(r Route) (HostRoute, bool) {
	with, ok := f.Collision(r.Prefix)
	if !ok || !r.Guest {
		return with, ok
	}
	guest := r.Prefix.Addr()
	for _, i := range f.Interfaces {
		if slices.ContainsFunc(i.Addresses, func(a Address) bool { return !i.Ours && a.Prefix.Addr() == guest }) {
			return with, true
		}
	}
	for h := range f.Routes.hops() {
		if h.NextHop == guest && !f.isOverlay(h.Interface) {
			return h, true
		}
	}
	for _, h := range f.Routes.exact(r.Prefix) {
		if h.Metric <= overlayMetric(f.Distance) && !isDynamic(h.Protocol) && !f.isOverlay(h.Interface) {
			return h, true
		}
	}
	return HostRoute{}, false
}

// collides reports whether the subnet of this address equals or contains p. If the interface is not up, the kernel has
// no route to the subnet, so p collides only if it contains the address itself. Link-local addresses never collide.
func (a Address) collides(p netip.Prefix, up bool) bool {
	if a.Prefix.Addr().IsLinkLocalUnicast() || a.Prefix.Bits() > p.Bits() {
		return false
	}
	return p.Contains(a.Prefix.Addr()) || (up && p.Overlaps(a.Prefix))
}

// isSpecific is false for default, link-local and multicast routes.
func isSpecific(r HostRoute) bool {
	return r.Prefix.Bits() > 0 && !r.Prefix.Addr().IsLinkLocalUnicast() && !r.Prefix.Addr().IsMulticast()
}

// BypassesOverlay reports whether packets for addr bypass the overlay even if all of p is routed into it: a
// longer route of this host, or a bypass route for the mesh's own packets, leads to addr.
func (f Facts) BypassesOverlay(addr netip.Addr, p netip.Prefix) bool {
	return f.HasBypass(addr) || f.HasLongerRoute(addr, p)
}

// HasLongerRoute reports whether a route of this host that is longer than p leads to addr.
func (f Facts) HasLongerRoute(addr netip.Addr, p netip.Prefix) bool {
	longer := func(q netip.Prefix) bool { return q.Bits() > p.Bits() && q.Masked().Contains(addr) }
	for r := range f.Routes.Covering(cidr.Host(addr)) {
		if longer(r.Prefix) && !f.isOverlay(r.Interface) {
			return true
		}
	}
	hasLongerSubnet := func(a Address) bool { return longer(a.Prefix) }
	return slices.ContainsFunc(f.Interfaces, func(i Interface) bool {
		return i.Up && !i.Ours && slices.ContainsFunc(i.Addresses, hasLongerSubnet)
	})
}

// isOverlay reports whether name is the overlay interface.
func (f Facts) isOverlay(name string) bool {
	i, ok := f.Interface(name)
	return ok && i.Ours
}

// Interface returns the interface of that name.
func (f Facts) Interface(name string) (Interface, bool) {
	i := slices.IndexFunc(f.Interfaces, func(i Interface) bool { return i.Name == name })
	if i < 0 {
		return Interface{}, false
	}
	return f.Interfaces[i], true
}

// InterfaceFor returns the interfaces that lead to addresses of p, in the order of their index. An interface counts if
// its subnet overlaps p, if it has a route to a part of p, or if it has a longest route that covers all of p.
// Default routes do not count, nor do the loopback and the overlay interface.
func (f Facts) InterfaceFor(p netip.Prefix) []Interface {
	if !p.IsValid() {
		return nil
	}
	p = p.Masked()
	names := make(map[string]bool)
	overlaps := func(a Address) bool { return !a.Prefix.Addr().IsLinkLocalUnicast() && p.Overlaps(a.Prefix.Masked()) }
	for _, i := range f.Interfaces {
		if slices.ContainsFunc(i.Addresses, overlaps) {
			names[i.Name] = true
		}
	}
	for _, link := range f.Routes.linksInside(p) {
		names[link] = true
	}
	longestCovering := -1 // the length of the longest route that covers all of p
	routes := append(slices.Collect(f.Routes.Covering(p)), f.LAN...)
	for _, r := range routes {
		switch bits := r.Prefix.Bits(); {
		case bits == 0 || !p.Overlaps(r.Prefix): // a default route, or an unrelated route of f.LAN
		case bits > p.Bits(): // a route of f.LAN to a part of p
			names[r.Interface] = true
		default:
			longestCovering = max(longestCovering, bits)
		}
	}
	for _, r := range routes {
		if r.Prefix.Bits() == longestCovering && p.Overlaps(r.Prefix) {
			names[r.Interface] = true
		}
	}
	var found []Interface
	for _, i := range f.Interfaces {
		if names[i.Name] && !i.Ours && !i.Loopback {
			found = append(found, i)
		}
	}
	return found
}

// OnLink returns the interface with the smallest subnet that contains addr. Interfaces that are down, the loopback and
// the overlay interface do not count. If there is no such interface, or if addr is an address of this host itself,
// the error is an *OnLinkError without a prefix.
func (f Facts) OnLink(addr netip.Addr) (Interface, error) {
	var found Interface
	bits := -1
	for _, i := range f.Interfaces {
		for _, a := range i.Addresses {
			switch {
			case a.Prefix.Addr() == addr:
				return Interface{}, &OnLinkError{LANRoute: LANRoute{Via: addr}, Own: true}
			case i.Ours || i.Loopback || !i.Up || !a.Prefix.Masked().Contains(addr): // not a candidate
			case a.Prefix.Bits() > bits:
				found, bits = i, a.Prefix.Bits()
			}
		}
	}
	if bits < 0 {
		return Interface{}, &OnLinkError{LANRoute: LANRoute{Via: addr}}
	}
	return found, nil
}

// CheckLAN returns the outgoing interface for a route through a host of a LAN. If the route cannot be installed on this
// host, the error is a *CollisionError or an *OnLinkError.
func (f Facts) CheckLAN(r LANRoute) (Interface, error) {
	if with, collides := f.Collision(r.Prefix); collides {
		return Interface{}, &CollisionError{Prefix: r.Prefix, With: with}
	}
	i, err := f.OnLink(r.Via)
	if e, ok := errors.AsType[*OnLinkError](err); ok {
		e.LANRoute = r
	}
	return i, err
}

// Candidates returns the local addresses at which other gateways may reach this
// host: those of interfaces that are up, without loopback, link-local,
// tentative and deprecated ones and without those of the overlay interface.
// Those of better Reach come first, temporary ones last.
func (f Facts) Candidates() []netip.Addr {
	f.Interfaces = byReach(f.Interfaces)
	var found []netip.Addr
	for _, a := range f.usable() {
		if !slices.Contains(found, a.Prefix.Addr()) {
			found = append(found, a.Prefix.Addr())
		}
	}
	return found
}

// usable returns the usable addresses of all interfaces that are up, except the
// overlay interface; temporary ones last.
func (f Facts) usable() []Address {
	var found []Address
	for _, i := range f.Interfaces {
		if i.Ours || !i.Up {
			continue
		}
		for _, a := range i.Addresses {
			if a.usable() {
				found = append(found, a)
			}
		}
	}
	slices.SortStableFunc(found, func(a, b Address) int { return cmp.Compare(btoi(a.Temporary), btoi(b.Temporary)) })
	return found
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}
