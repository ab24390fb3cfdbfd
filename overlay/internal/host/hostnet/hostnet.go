// Package hostnet keeps the network settings of this host as a gateway needs them: addresses and MTU
// of the overlay interface, one route per prefix, routes through hosts of the site's LANs, and the
// forwarding settings of the interfaces that carry those LANs.
//
// # Desired and actual
//
// A [Host] is opened for one overlay interface. [Host.Apply] takes the whole desired state, compares
// it with what the kernel has, and changes only the difference; so it is idempotent, and it repairs
// what other programs removed. [Host.Facts] returns the host's own network configuration, and the methods
// of [Facts] are pure functions that answer a gateway's questions about that configuration. [Host.Watch]
// reports changes.
//
// # Terms
//
//   - The overlay interface is the gateway's tunnel interface to the other sites.
//   - A foreign route or rule belongs to the kernel, the operator or another program, and not to this gateway.
//   - A bypass route keeps the tunnel's own UDP packets out of the tunnel; see [BypassRoute].
//   - A setting is a sysctl, an ethtool feature of an interface, or a proxy ARP or NDP entry.
//   - The mirror is this process's copy of the main routing table, which netlink notifications keep current.
//
// # Rollback
//
// Routes are recognised by [RouteProtocol] together with the overlay interface: two gateways on one
// host do not see each other's routes as their own, and no foreign route is ever changed. Routes
// through hosts of a LAN are on interfaces that others use as well; they, addresses and settings are
// written to a journal, which is on disk before the kernel is changed. [Host.Close] undoes everything
// in reverse order; after a crash the next [Open] does it.
//
// A setting is restored only if it still has our value. Where the kernel takes any number for "on", this
// package writes 109 (enabledByUs) and other programs write 1. The value therefore shows when another program enables
// a setting that is already on. Where the kernel accepts only 1, the setting stays on if this host also forwards for
// other programs.
//
// The journal records the boot ID, the network namespace and the interface index of the changes. After a
// reboot, in a new container, or on a new interface with an old name, state that looks like ours belongs
// to another program.
//
// The overlay interface itself belongs to package wgdev, which creates and deletes it. Apply sets its
// MTU and brings it up; Close leaves both alone.
//
// # Leak prevention
//
// A prefix without a route follows the default route, in clear. A [Guard] gives prefixes of the mesh
// an unreachable route of last resort, for when there is no path to them or the gateway is not
// running. An [UplinkGuard] also holds against a longer route on an uplink. [Forget] ends
// connections that took another route before that.
//
// # Forwarding
//
// IPv4 is forwarded if the interface on which a packet comes in says so (net.ipv4.conf.IF.forwarding),
// so the global ip_forward is never touched.
//
// With IPv6, the same setting only decides whether the interface behaves as a router towards its neighbours.
// The kernel forwards IPv6 if one of two other settings is on:
//
//   - net.ipv6.conf.IF.force_forwarding of the incoming interface, since Linux 6.17. This package prefers that setting,
//     because it affects neither other interfaces nor how this host treats router advertisements.
//   - net.ipv6.conf.all.forwarding. That setting changes every interface, and makes the kernel drop the default routes
//     from router advertisements. To keep these routes, this package first raises accept_ra from 1 to 2 on every
//     interface. It also journals and restores the settings that the kernel changes as a side effect.
//
// Reverse path filtering needs no change: what comes in from the overlay has a source for which the
// overlay interface carries the route, so it passes in strict mode too. One thing cannot be rolled
// back: a network card with large receive offload loses it when forwarding is switched on, by the
// kernel's doing, and this package does not switch it on again.
//
// # Namespaces
//
// Everything happens in the network namespace of the calling process. /proc/sys follows the namespace
// of the reading thread, so a process that mixes namespaces between its threads must not use this
// package.
package hostnet

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
)

// RouteProtocol marks our routes in the kernel (rtm_protocol). 109 is assigned
// neither by the kernel (include/uapi/linux/rtnetlink.h, up to 6.18: 0–18, 42,
// 84, 99, 186–189, 192) nor by iproute2's rt_protos, nor by FRRouting (186–198).
const RouteProtocol = 109

// RouteMetric is the metric of all our routes, not counting their distance (see Rank). It is above the usual defaults: 0 for
// IPv4, 1024 for IPv6 (the kernel's IP6_RT_PRIO_USER), and 100 to 1024 from network managers. A route that an operator
// adds therefore wins over ours.
const RouteMetric = 2048

// MaxDistance bounds Config.Distance, so that the metric fits an int of 32 bits.
const MaxDistance = 127

// distanceShift is where FRRouting reads the administrative distance in the metric of a kernel route (its manual,
// Zebra, Administrative Distance).
const distanceShift = 24

// overlayMetric is the metric of the routes through the overlay interface.
func overlayMetric(distance uint8) int { return int(distance)<<distanceShift | RouteMetric }

// exportHop is the next hop that marks a route with Route.Export. No packet goes there, because the overlay interface has
// no link layer. The next hop is the only attribute of a kernel route that the filters of both FRRouting and BIRD can match.
func exportHop(p netip.Prefix) netip.Addr {
	if p.Addr().Is4() {
		return netip.MustParseAddr("169.254.0.109")
	}
	return netip.MustParseAddr("fe80::109")
}

// minMTU and maxMTU bound Desired.MTU: 576 is what every IPv4 host must be able
// to receive (RFC 791, section 3.1), 65535 the largest IP packet.
const (
	minMTU = 576
	maxMTU = 65535
)

// minMTU6 is the smallest MTU of a link that carries IPv6 (RFC 8200, section
// 5). The kernel takes IPv6 off an interface that goes below it.
const minMTU6 = 1280

// ErrClosed is returned by every method of a Host that was closed. It also
// matches net.ErrClosed.
var ErrClosed = fmt.Errorf("host network: %w", net.ErrClosed)

// ErrJournal marks a journal that cannot be used: damaged, or not safe because
// others could have written it. Nothing was changed. The text names the file
// and what to do.
var ErrJournal = errors.New("journal not usable")

// Config names the overlay interface and the journal of a Host.
type Config struct {
	// Link is the name of the overlay interface. It need not exist yet when
	// Open is called. Required.
	Link string
	// Journal is the path of the journal file. Its directory must exist. No
	// two hosts share a journal. Required.
	Journal string
	// Keep adopts the state of an earlier run, unless the interface was recreated in the meantime.
	// Addresses, routes and settings then stay as they are until Apply.
	Keep bool
	// Distance is the administrative distance that FRRouting sees for the routes through the overlay interface,
	// up to MaxDistance. It becomes the top byte of their metric.
	Distance uint8
	// Unencrypted are the destinations for which a route on an uplink counts as the choice of the operator.
	Unencrypted []netip.Prefix
	// AllowBadDisk changes the host even if the disk is full, read-only or failing, and ignores a damaged journal.
	// Close still undoes the changes; the next Open after a crash does not.
	AllowBadDisk bool
	// Beside is an open Host of another interface, or nil. The new Host shares Beside's copy of the routing table,
	// so Beside must be closed last.
	Beside *Host
	// Logger receives the log; nil discards it.
	Logger *slog.Logger
}

func (c Config) validate() error {
	var errs []error
	if !validLinkName(c.Link) {
		errs = append(errs, fmt.Errorf("link %q: not an interface name", c.Link))
	}
	if c.Journal == "" {
		errs = append(errs, errors.New("journal: no path given"))
	} else if filepath.Clean(c.Journal) != c.Journal {
		errs = append(errs, fmt.Errorf("journal %q: not a clean path", c.Journal))
	}
	return errors.Join(errs...)
}

// validLinkName follows the kernel's dev_valid_name: 1 to 15 bytes, neither "."
// nor "..", without slash, colon and white space. "all" and "default" are
// refused as well, because they mean something else among the settings.
func validLinkName(name string) bool {
	switch name {
	case "", ".", "..", "all", "default":
		return false
	}
	return len(name) < 16 && !strings.ContainsFunc(name, func(r rune) bool {
		// Besides white space, the test refuses ASCII control characters and invalid UTF-8 (0xfffd).
		return r == '/' || r == ':' || r <= ' ' || r == 0x7f || r == 0x85 || r == 0xa0 || r == 0xfffd
	})
}

// Desired is the whole state that a gateway wants on this host. The zero value
// wants nothing: applying it takes away everything that was applied before.
type Desired struct {
	// MTU of the overlay interface in bytes, 576 to 65535, and at least 1280
	// if it carries IPv6. 0 leaves it as it is.
	MTU int
	// Addresses of the overlay interface, with prefix length.
	Addresses []netip.Prefix
	// Routes through the overlay interface; every prefix at most once.
	Routes []Route
	// LAN are routes through hosts of the directly connected networks; every prefix at most once.
	// If a prefix is in Routes as well, Apply installs only the route through the overlay.
	LAN []LANRoute
	// Forward names the interfaces that forward packets to and from the overlay interface. They must exist.
	Forward []string
	// Forward4 and Forward6 select the address families to forward. If both are false, or if Forward is
	// empty, Apply enables no forwarding.
	Forward4, Forward6 bool
	// ValidMark names the interfaces on which the reverse path filter takes the mark of a packet into account.
	ValidMark []string
	// NoGROList turns the feature rx-gro-list off on every interface that has it on.
	NoGROList bool
	// Proxy lists the addresses for which this host answers ARP or NDP on a LAN. That interface needs forwarding.
	Proxy []Proxy
}

// Proxy is a proxy ARP or NDP entry: the hosts on Link send their packets for Addr to this host.
type Proxy struct {
	Addr netip.Addr
	Link string
}

// Route is a prefix that is reached through the overlay interface.
type Route struct {
	// Prefix is the destination, without bits below its length.
	Prefix netip.Prefix
	// Source is the preferred source address of packets that this host sends
	// itself; it must be an address of this host. The zero value leaves the
	// choice to the kernel.
	Source netip.Addr
	// MTU of the path in bytes, 0 for that of the interface.
	MTU int
	// Guest says that Prefix is a remote host with an address from a LAN, such as a phone that connects from
	// outside. The route may then lie within that LAN's subnet.
	Guest bool
	// Export marks the route for redistribution by a routing daemon (docs/routing.md).
	Export bool
	// Rank decides the metric.
	Rank Rank
}

// LANRoute is a prefix that is reached through a host of a LAN. The interface
// is the one with the smallest network that has Via in it.
// The route is not announced. Its JSON form is part of the control socket and of a takeover.
type LANRoute struct {
	// Prefix is the destination, without bits below its length. It may not be
	// a default route.
	Prefix netip.Prefix `json:"prefix"`
	// Via is the next hop, of the same family, outside of Prefix, not
	// link-local.
	Via netip.Addr `json:"via"`
}

// validate says everything that is wrong with the desired state at once.
func (d Desired) validate() error {
	var errs []error
	fault := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if !validMTU(d.MTU) {
		fault("mtu %d: want 0 or %d to %d", d.MTU, minMTU, maxMTU)
	}
	has6 := false
	for _, a := range d.Addresses {
		if !a.IsValid() || a.Addr().Zone() != "" || a.Addr().Is4In6() || a.Addr().IsUnspecified() {
			fault("address %v: not an address of an interface", a)
			continue
		}
		has6 = has6 || a.Addr().Is6()
	}
	if has6 && d.MTU != 0 && d.MTU < minMTU6 {
		fault("mtu %d: ipv6 needs at least %d", d.MTU, minMTU6)
	}
	seen := make(map[netip.Prefix]bool, len(d.Routes))
	for _, r := range d.Routes {
		if err := r.validate(); err != nil {
			errs = append(errs, err)
		}
		if seen[r.Prefix] {
			fault("route %v: given twice", r.Prefix)
		}
		seen[r.Prefix] = true
	}
	seenLAN := make(map[netip.Prefix]bool, len(d.LAN))
	for _, r := range d.LAN {
		if err := r.Validate(); err != nil {
			errs = append(errs, err)
		}
		if seenLAN[r.Prefix] {
			fault("route %v: given twice", r.Prefix)
		}
		seenLAN[r.Prefix] = true
	}
	for _, p := range d.Proxy {
		// Apply has to journal the entry, and the journal accepts only a global unicast address on a valid interface name.
		if !proxyEntry(p).isManaged() {
			fault("proxy %v on %q: want a unicast address and an interface", p.Addr, p.Link)
		}
	}
	for _, name := range d.Forward {
		if !validLinkName(name) {
			fault("forward %q: not an interface name", name)
		}
	}
	return errors.Join(errs...)
}

func (r Route) validate() error {
	switch p := r.Prefix; {
	case !p.IsValid() || p.Addr().Is4In6() || p != p.Masked():
		return fmt.Errorf("route %v: not a prefix", p)
	case p.Addr().IsMulticast() || p.Addr().IsLinkLocalUnicast() || p.Addr().IsLoopback():
		return fmt.Errorf("route %v: not a prefix that can be routed", p)
	case r.Source.IsValid() && (r.Source.Is4() != p.Addr().Is4() || r.Source.Zone() != ""):
		return fmt.Errorf("route %v: source %v does not fit", p, r.Source)
	case !validMTU(r.MTU):
		return fmt.Errorf("route %v: mtu %d: want 0 or %d to %d", p, r.MTU, minMTU, maxMTU)
	}
	return nil
}

// Validate says what is wrong with the route without a look at any host.
func (r LANRoute) Validate() error {
	if err := (Route{Prefix: r.Prefix}).validate(); err != nil {
		return err
	}
	switch v := r.Via; {
	case r.Prefix.Bits() == 0:
		return fmt.Errorf("route %v via %v: a default route", r.Prefix, v)
	case !v.IsValid() || v.Zone() != "" || v.Is4In6() || !v.IsGlobalUnicast():
		return fmt.Errorf("route %v via %v: not the address of one host", r.Prefix, v)
	case v.Is4() != r.Prefix.Addr().Is4():
		return fmt.Errorf("route %v via %v: of different families", r.Prefix, v)
	case r.Prefix.Contains(v):
		return fmt.Errorf("route %v via %v: the next hop is inside the prefix", r.Prefix, v)
	}
	return nil
}

// validMTU reports whether an MTU is unset (0) or within the limits.
func validMTU(mtu int) bool { return mtu == 0 || (mtu >= minMTU && mtu <= maxMTU) }

// OnLinkError says that a route through a host of a LAN was not installed,
// because its next hop is not another host of a directly connected network.
type OnLinkError struct {
	LANRoute
	// Own is set if Via is an address of this host itself.
	Own bool
}

// Error names the route and the reason.
func (e *OnLinkError) Error() string {
	if e.Own {
		return fmt.Sprintf("route %v via %v: that is an address of this host", e.Prefix, e.Via)
	}
	return fmt.Sprintf("route %v via %v: not in a directly connected network", e.Prefix, e.Via)
}

// CollisionError says that a route was not installed, because the host already
// uses that prefix for something of its own.
type CollisionError struct {
	// Prefix is what was wanted.
	Prefix netip.Prefix
	// With is what the host has: a foreign route, or, with protocol ProtocolKernel, the network of one
	// of its addresses.
	With HostRoute
}

// Error names both sides.
func (e *CollisionError) Error() string {
	return fmt.Sprintf("route %v collides with %v of this host", e.Prefix, e.With)
}
