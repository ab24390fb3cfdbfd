package hostnet

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Facts is an immutable snapshot of the host's network state; its methods are pure functions of it.
type Facts struct {
	// Interfaces in the order of their index.
	Interfaces []Interface
	// Routes of the main table that are not ours, of both families.
	Routes RouteTable
	// SourceDefaults are the default routes in other tables that policy routing selects for one source address of this host,
	// as with "from 192.0.2.7 lookup 100". The Source of each route is that address.
	SourceDefaults []HostRoute
	// PolicyDefaults are the default routes in other tables than main that rules select for every source.
	PolicyDefaults []HostRoute
	// PolicyRoutes are the routes of all other tables than main that a foreign rule selects for some packets.
	PolicyRoutes []HostRoute
	// Bypass holds the installed bypass routes, see [Host.SetBypass].
	Bypass []BypassRoute
	// LAN are our routes through hosts of LANs. They collide with nothing.
	LAN []HostRoute
	// IPv6 is false if the host has no IPv6 or has it switched off, for all
	// interfaces or for the overlay interface.
	IPv6 bool
	// Distance is Config.Distance, which determines the metric of the routes through the overlay.
	Distance uint8
	// Unencrypted is Config.Unencrypted.
	Unencrypted []netip.Prefix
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
	// VPN marks a TUN, WireGuard or IPsec interface. Unlike GRE or 6in4, it is taken to encrypt its packets.
	VPN bool
	// WasUplink marks an interface that an UplinkGuard counts as an uplink, even if it has no default route now.
	WasUplink bool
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

// IsPushed reports whether the route is marked as one of a router advertisement or of DHCP (RTPROT_RA and RTPROT_DHCP of
// rtnetlink.h). Some DHCP clients set no such mark, so the lack of it is no consent of the operator.
func (r HostRoute) IsPushed() bool { return r.Protocol == 9 || r.Protocol == 16 }

// isDynamic reports whether a protocol is that of a routing daemon: zebra, BIRD, Babel, or one of FRRouting's
// (include/uapi/linux/rtnetlink.h, and iproute2's rt_protos).
func isDynamic(protocol int) bool {
	const zebra, bird, babel, firstFRR, lastFRR = 11, 12, 42, 186, 198
	isFRR := protocol >= firstFRR && protocol <= lastFRR
	return protocol == zebra || protocol == bird || protocol == babel || isFRR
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
	// f.LAN is not in f.Routes, so its routes are checked here. The first loop finds the length of the longest route that
	// covers all of p, and the second loop takes the interfaces of all routes with that length.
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
// The addresses that are most likely reachable from outside come first (see Reach), and temporary addresses come last.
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

// minSpecificBits is the length of the shortest prefix that leads to a particular network. Shorter prefixes, such as
// the 0.0.0.0/1 of VPN clients and 2000::/3, stand for a default route.
const minSpecificBits = 8
