package hostnet

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// applyRoutes installs the routes into the overlay, except for routes that collide with a route of the host.
func (h *Host) applyRoutes(l netlink.Link, wanted []Route) error {
	have, err := h.ourRoutes(l)
	if err != nil {
		return err
	}
	facts, err := h.facts()
	if err != nil {
		return err
	}
	var errs []error
	var want []netlink.Route
	for _, r := range wanted {
		if with, ok := facts.collides(r); ok {
			errs = append(errs, &CollisionError{Prefix: r.Prefix, With: with})
			continue
		}
		want = append(want, kernelRoute(l, r, overlayMetric(h.cfg.Distance)))
	}
	_, err = h.syncRoutes(have, want, removeFirst)
	return errors.Join(append(errs, err)...)
}

// kernelRoute converts a route through the overlay interface l for netlink.
func kernelRoute(l netlink.Link, r Route, metric int) netlink.Route {
	k := netlink.Route{
		LinkIndex: l.Attrs().Index,
		Dst:       ipNet(r.Prefix),
		Protocol:  RouteProtocol,
		Priority:  metric,
		Table:     unix.RT_TABLE_MAIN,
		Type:      unix.RTN_UNICAST,
		MTU:       r.MTU,
	}
	if r.Export {
		k.Gw, k.Flags = exportHop(r.Prefix).AsSlice(), int(netlink.FLAG_ONLINK)
	} else if r.Prefix.Addr().Is4() {
		k.Scope = netlink.SCOPE_LINK // as for every route without a next hop
	}
	if r.Source.IsValid() {
		k.Src = r.Source.AsSlice()
	}
	return k
}

func (h *Host) removeRoutes(l netlink.Link) error {
	routes, err := h.ourRoutes(l)
	if err != nil {
		return err
	}
	return h.deleteRoutes(routes...)
}

// ourRoutes returns the routes with our protocol on the given interface.
func (h *Host) ourRoutes(l netlink.Link) ([]netlink.Route, error) {
	var found []netlink.Route
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, err := h.routes.marked(family)
		if err != nil {
			return nil, err
		}
		found = append(found, routes...)
	}
	return slices.DeleteFunc(found, func(r netlink.Route) bool { return r.LinkIndex != l.Attrs().Index }), nil
}

// applyAddresses adds the missing addresses to the overlay interface, and removes the unwanted addresses that the
// journal lists. Each address is journalled before it is added.
func (h *Host) applyAddresses(l netlink.Link, wanted []netip.Prefix) error {
	have, err := h.addressesOf(l)
	if err != nil {
		return err
	}
	var errs []error
	next := h.journal.clone()
	stale := slices.DeleteFunc(slices.Clone(next.addresses), func(p netip.Prefix) bool { return slices.Contains(wanted, p) })
	notRemoved, err := h.removeAddresses(h.cfg.Link, stale)
	errs = append(errs, err)
	next.addresses = slices.DeleteFunc(next.addresses, func(p netip.Prefix) bool {
		return slices.Contains(stale, p) && !slices.Contains(notRemoved, p)
	})
	missing := slices.DeleteFunc(slices.Clone(wanted), func(p netip.Prefix) bool { return slices.Contains(have, p) })
	for _, p := range missing {
		if !slices.Contains(next.addresses, p) {
			next.addresses = append(next.addresses, p)
		}
	}
	if err := h.commitJournal(next); err != nil {
		return errors.Join(append(errs, err)...)
	}
	for _, p := range missing {
		// The address is computed to be unique: duplicate detection would
		// only delay it.
		a := &netlink.Addr{IPNet: ipNetHost(p)}
		if p.Addr().Is6() {
			a.Flags = unix.IFA_F_NODAD
		}
		if err := h.nl.AddrAdd(l, a); err != nil && !errors.Is(err, fs.ErrExist) {
			errs = append(errs, fmt.Errorf("add address %v to %s: %w", p, h.cfg.Link, err))
		}
	}
	return errors.Join(errs...)
}

func (h *Host) addressesOf(l netlink.Link) ([]netip.Prefix, error) {
	addrs, err := retry(func() ([]netlink.Addr, error) { return h.nl.AddrList(l, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses of %s: %w", l.Attrs().Name, err)
	}
	var found []netip.Prefix
	for _, a := range addrs {
		found = append(found, prefixOf(a.IPNet, netlink.FAMILY_ALL))
	}
	return found, nil
}

// removeAddresses removes addresses from the named interface in reverse order
// and returns those that could not be removed. A missing address counts as removed.
func (h *Host) removeAddresses(name string, addresses []netip.Prefix) (left []netip.Prefix, err error) {
	if len(addresses) == 0 {
		return nil, nil
	}
	l, err := h.link(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return addresses, err
	}
	var errs []error
	for _, p := range slices.Backward(addresses) {
		err := h.nl.AddrDel(l, &netlink.Addr{IPNet: ipNetHost(p)})
		if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			errs = append(errs, fmt.Errorf("remove address %v from %s: %w", p, name, err))
			left = append(left, p)
		}
	}
	slices.Reverse(left)
	return left, errors.Join(errs...)
}

// ipNet converts a prefix for netlink, and clears its host bits.
func ipNet(p netip.Prefix) *net.IPNet {
	p = p.Masked()
	return ipNetHost(p)
}

// ipNetHost converts a prefix for netlink, and keeps its host bits, as an interface address needs.
func ipNetHost(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// prefixOf converts from the library's type; nil is the default route of the
// family.
func prefixOf(n *net.IPNet, family int) netip.Prefix {
	if n == nil {
		if family == netlink.FAMILY_V4 {
			return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		}
		return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	bits, size := n.Mask.Size()
	addr, _ := netip.AddrFromSlice(n.IP)
	if size == 32 {
		addr = addr.Unmap()
	}
	return netip.PrefixFrom(addr, bits)
}
