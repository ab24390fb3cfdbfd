package hostnet

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// withProxies appends to w the settings that make this host answer ARP requests and neighbour solicitations for other hosts.
//
// IPv4 needs only the proxy entry and forwarding (arp_process in net/ipv4/arp.c). IPv6 needs two more settings.
// Without all.proxy_ndp, the kernel forwards unicast solicitations (ip6_forward in net/ipv6/ip6_output.c).
// The interface also needs the setting forwarding, because ndisc_recv_ns in net/ipv6/ndisc.c ignores force_forwarding.
func (h *Host) withProxies(w []wantedSetting, proxies []Proxy) ([]wantedSetting, error) {
	if len(proxies) == 0 {
		return w, nil
	}
	indexes, err := h.indexes()
	if err != nil {
		return nil, err
	}
	enablesAllForwarding := slices.ContainsFunc(w, func(w wantedSetting) bool { return w.key == allForwarding6 })
	var routers []wantedSetting // the IPv6 setting forwarding of each interface that needs it
	needsNDP := false
	for _, p := range proxies {
		index, exists := indexes[p.Link]
		if !exists {
			continue // deleted a moment ago
		}
		w = append(w, wantedSetting{key: proxyEntry(p), value: "1", index: index})
		if !p.Addr.Is6() {
			continue
		}
		needsNDP = true
		router := wantedSetting{key: setting6(p.Link, forwarding), value: enabledByUs, index: index}
		if enablesAllForwarding || slices.Contains(routers, router) { // all.forwarding sets forwarding on every interface
			continue
		}
		// A setting that is on without a journal entry belongs to another program, and is left alone.
		if h.journal.find(router.key) != nil || !h.sys.on(router.key) {
			routers = append(routers, router)
		}
	}
	if len(routers) > 0 {
		// Enabling forwarding on one interface purges the default routes that any interface has learned from router
		// advertisements, unless its accept_ra is 2 (addrconf_fixup_forwarding).
		names, err := h.sys.links6()
		if err != nil {
			return nil, err
		}
		w = slices.Concat(w, h.acceptRASettings(names, indexes), routers)
	}
	if needsNDP {
		w = append(w, wantedSetting{key: allProxyNDP, value: enabledByUs})
	}
	return w, nil
}

// neighbourOf converts a proxy setting to a neighbour entry: k.leaf() is the address, and k.link() the interface.
// The error matches fs.ErrNotExist if the interface is gone.
func neighbourOf(k setting) (*netlink.Neigh, error) {
	addr, err := netip.ParseAddr(k.leaf())
	if err != nil {
		return nil, err
	}
	l, err := netlink.LinkByName(k.link())
	if _, gone := errors.AsType[netlink.LinkNotFoundError](err); gone {
		return nil, fs.ErrNotExist
	}
	if err != nil {
		return nil, err
	}
	n := &netlink.Neigh{LinkIndex: l.Attrs().Index, Family: netlink.FAMILY_V6, Flags: netlink.NTF_PROXY, IP: addr.AsSlice()}
	if addr.Is4() {
		n.Family = netlink.FAMILY_V4
	}
	return n, nil
}

// readProxy returns "1" if the entry exists, and "0" if not.
func readProxy(k setting) (string, error) {
	n, err := neighbourOf(k)
	var all []netlink.Neigh
	if err == nil {
		all, err = retry(func() ([]netlink.Neigh, error) { return netlink.NeighProxyList(n.LinkIndex, n.Family) })
	}
	if err != nil {
		return "", fmt.Errorf("read proxy entry %s of %s: %w", k.leaf(), k.link(), err)
	}
	exists := slices.ContainsFunc(all, func(o netlink.Neigh) bool { return o.IP.Equal(n.IP) })
	return fmt.Sprint(btoi(exists)), nil
}

// writeProxy deletes the proxy entry if value is "0", and adds it otherwise.
func writeProxy(k setting, value string) error {
	n, err := neighbourOf(k)
	switch {
	case err != nil: // reported below
	case value == "0":
		err = netlink.NeighDel(n)
	default:
		n.State = unix.NUD_PERMANENT
		err = netlink.NeighSet(n)
	}
	if err != nil {
		return fmt.Errorf("change proxy entry %s of %s: %w", k.leaf(), k.link(), err)
	}
	return nil
}
