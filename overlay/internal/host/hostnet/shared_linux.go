package hostnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// deleteSharedLocalRoutes deletes the local route of each IPv4 address of the overlay interface l that a LAN interface has too.
//
// The overlay interface has a copy of such an address because the kernel takes the source for masquerading and for ICMP
// errors from the addresses of the interface, not from routes (inet_select_addr in net/ipv4/devinet.c).
// The copy must not make this host answer ARP. Otherwise two hosts of the LAN would answer once the address has moved to
// another gateway. ARP replies depend on the local route alone (arp_process in net/ipv4/arp.c).
//
// An address that only another tunnel has too keeps its local route. This function also runs for the tunnel interfaces of
// attached peers (OpenVPN and plain WireGuard), so both tunnels would otherwise delete their local route. The kernel would
// then refuse every route with that source (fib_valid_prefsrc in net/ipv4/fib_semantics.c).
func (h *Host) deleteSharedLocalRoutes(l netlink.Link, wanted []netip.Prefix) error {
	if !slices.ContainsFunc(wanted, func(p netip.Prefix) bool { return p.Addr().Is4() }) {
		return nil
	}
	all, err := retry(func() ([]netlink.Addr, error) { return h.nl.AddrList(nil, netlink.FAMILY_V4) })
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	var errs []error
	for _, p := range wanted {
		isOnLAN := func(a netlink.Addr) bool {
			return a.LinkIndex != l.Attrs().Index && addrOf(a.IP) == p.Addr() && h.mayBeLAN(a.LinkIndex)
		}
		if !slices.ContainsFunc(all, isOnLAN) {
			continue
		}
		err := h.nl.RouteDel(&netlink.Route{
			LinkIndex: l.Attrs().Index,
			Dst:       ipNetHost(netip.PrefixFrom(p.Addr(), p.Addr().BitLen())),
			Table:     unix.RT_TABLE_LOCAL,
			Type:      unix.RTN_LOCAL,
			Scope:     netlink.SCOPE_HOST,
			Protocol:  unix.RTPROT_KERNEL,
		})
		if err != nil && !errors.Is(err, unix.ESRCH) {
			errs = append(errs, fmt.Errorf("leave %v to its other interface: %w", p.Addr(), err))
		}
	}
	return errors.Join(errs...)
}

// mayBeLAN reports whether an interface exists and is not point-to-point.
func (h *Host) mayBeLAN(index int) bool {
	l, err := h.nl.LinkByIndex(index)
	return err == nil && l.Attrs().Flags&net.FlagPointToPoint == 0
}
