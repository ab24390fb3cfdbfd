package hostnet

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// RouteTo asks the kernel how this host sends a packet, as `ip route get` does. from may be the zero value. The result
// has Interface, NextHop and Source. A destination without a route, or with one that refuses packets, is an error.
func RouteTo(to, from netip.Addr) (HostRoute, error) {
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return HostRoute{}, fmt.Errorf("route to %v: %w", to, err)
	}
	defer nl.Close()
	routes, err := nl.RouteGetWithOptions(to.AsSlice(), &netlink.RouteGetOptions{SrcAddr: from.AsSlice()})
	if err == nil && len(routes) == 0 {
		err = unix.ENETUNREACH
	}
	if err != nil {
		return HostRoute{}, fmt.Errorf("route to %v: %w", to, err)
	}
	link, err := nl.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return HostRoute{}, fmt.Errorf("route to %v: %w", to, err)
	}
	return HostRoute{Interface: link.Attrs().Name, NextHop: addrOf(routes[0].Gw), Source: addrOf(routes[0].Src)}, nil
}

// Neighbours returns the hosts of connected networks that this host has recently sent to or heard from.
func (f Facts) Neighbours() ([]Neighbour, error) {
	entries, err := retry(func() ([]netlink.Neigh, error) { return netlink.NeighList(0, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list neighbours: %w", err)
	}
	names := make(map[int]string, len(f.Interfaces))
	for _, i := range f.Interfaces {
		names[i.Index] = i.Name
	}
	var found []Neighbour
	for _, e := range entries {
		addr := addrOf(e.IP)
		// An entry in the state NUD_NONE or NUD_NOARP says nothing about whether a host answers.
		if !addr.IsGlobalUnicast() || e.State == netlink.NUD_NONE || e.State&netlink.NUD_NOARP != 0 {
			continue
		}
		n := Neighbour{
			Addr:      addr,
			Interface: names[e.LinkIndex],
			Failed:    e.State&(netlink.NUD_FAILED|netlink.NUD_INCOMPLETE) != 0,
			Static:    e.State&netlink.NUD_PERMANENT != 0,
			Used:      time.Duration(e.Used) * clockTick,
			Confirmed: time.Duration(e.Confirmed) * clockTick,
		}
		copy(n.MAC[:], e.HardwareAddr)
		found = append(found, n)
	}
	return found, nil
}

// clockTick is the unit of struct nda_cacheinfo: USER_HZ is 100 on every architecture that Go supports
// (include/uapi/asm-generic/param.h).
const clockTick = 10 * time.Millisecond

// LinkPackets returns how many packets an interface has received and sent.
func LinkPackets(name string) (received, sent int64, _ error) {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return 0, 0, fmt.Errorf("statistics of %s: %w", name, err)
	}
	statistics := link.Attrs().Statistics
	if statistics == nil {
		return 0, 0, fmt.Errorf("statistics of %s: %w", name, unix.ENODATA)
	}
	return int64(statistics.RxPackets), int64(statistics.TxPackets), nil
}
