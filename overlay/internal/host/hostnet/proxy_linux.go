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

// withProxies adds to w what makes this host answer ARP requests and neighbour solicitations for other hosts.
//
// IPv4 needs only the entry and forwarding (arp_process in net/ipv4/arp.c). IPv6 needs proxy_ndp for all interfaces,
// or unicast solicitations are forwarded (ip6_forward in net/ipv6/ip6_output.c), and the setting forwarding, which
// force_forwarding does not replace there (ndisc_recv_ns in net/ipv6/ndisc.c).
func (h *Host) withProxies(w []wish, proxies []Proxy) ([]wish, error) {
	if len(proxies) == 0 {
		return w, nil
	}
	indexes, err := h.indexes()
	if err != nil {
		return nil, err
	}
	allForward := slices.ContainsFunc(w, func(w wish) bool { return w.key == allForwarding6 })
	var routers []wish
	ndp := false
	for _, p := range proxies {
		index, exists := indexes[p.Link]
		if !exists {
			continue // deleted a moment ago
		}
		w = append(w, wish{key: proxyEntry(p), value: "1", index: index})
		if !p.Addr.Is6() {
			continue
		}
		ndp = true
		router := wish{key: setting6(p.Link, forwarding), value: mark, index: index}
		if !allForward && !slices.Contains(routers, router) && (h.journal.find(router.key) != nil || !h.sys.on(router.key)) {
			routers = append(routers, router)
		}
	}
	if len(routers) > 0 {
		// Forwarding on one interface purges the default routes that any has learned (addrconf_fixup_forwarding).
		names, err := h.sys.links6()
		if err != nil {
			return nil, err
		}
		w = slices.Concat(w, h.wishesAcceptRA(names, indexes), routers)
	}
	if ndp {
		w = append(w, wish{key: allProxyNDP, value: mark})
	}
	return w, nil
}

// neighbourOf returns the entry of a proxy setting. The error matches fs.ErrNotExist if the interface is gone.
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
	return fmt.Sprint(btoi(slices.ContainsFunc(all, func(o netlink.Neigh) bool { return o.IP.Equal(n.IP) }))), nil
}

func writeProxy(k setting, value string) error {
	n, err := neighbourOf(k)
	switch {
	case err != nil:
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
