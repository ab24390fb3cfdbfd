package hostnet

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Facts returns a snapshot of the host's own network configuration. It returns ErrClosed after Close,
// and otherwise only errors of netlink.
func (h *Host) Facts() (Facts, error) {
	if err := h.lock(context.Background()); err != nil {
		return Facts{}, err
	}
	defer h.unlock()
	f, err := h.facts()
	if err != nil {
		return Facts{}, fmt.Errorf("host network: %w", err)
	}
	return f, nil
}

// ReadFacts returns the Facts of a gateway that another process runs with the overlay interface link. It changes nothing.
func ReadFacts(link string) (Facts, error) {
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return Facts{}, fmt.Errorf("host network: open netlink: %w", err)
	}
	h := &Host{cfg: Config{Link: link}, log: slog.New(slog.DiscardHandler), nl: nl, routes: new(mirror), journal: &journal{link: link}}
	defer h.closeSockets()
	return h.facts()
}

// facts does the work of Facts. The caller holds the lock.
func (h *Host) facts() (Facts, error) {
	f := Facts{IPv6: h.sys.ipv6(h.cfg.Link), Bypass: h.bypass, Distance: h.cfg.Distance, Unencrypted: h.cfg.Unencrypted}
	names, err := h.readInterfaces(&f)
	if err != nil {
		return Facts{}, err
	}
	if f.Routes, err = h.routes.current(); err != nil {
		return Facts{}, err
	}
	// f.Routes lacks the routes with RouteProtocol so far. Each of them is either ours or that of another gateway on this
	// host, and the loop sorts them accordingly.
	for _, family := range families {
		routes, err := h.routes.marked(family)
		if err != nil {
			return Facts{}, err
		}
		for _, r := range routes {
			for _, hr := range hostRoutes(r, family, names) {
				switch {
				case isGuard(r), hr.Interface == h.cfg.Link: // Facts has neither guards nor our routes into the overlay
				case h.ownsLAN(hr):
					f.LAN = append(f.LAN, hr)
				default: // a route of another gateway counts as foreign
					f.Routes = f.Routes.With(hr)
				}
			}
		}
	}
	f.PolicyDefaults = h.policyDefaults(f)
	if err := h.readPolicyRouting(&f, names); err != nil {
		return Facts{}, err
	}
	f.SourceDefaults, err = h.sourceDefaults(f)
	return f, err
}

// readInterfaces sets Facts.Interfaces, and returns their names by index.
func (h *Host) readInterfaces(f *Facts) (map[int]string, error) {
	links, err := retry(h.nl.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	addrs, err := retry(func() ([]netlink.Addr, error) { return h.nl.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	names := make(map[int]string, len(links))
	kinds := make([]kind, len(links))
	parents := make(map[int]bool) // the indexes of the interfaces on which another interface is stacked, such as a VLAN
	for n, l := range links {
		if l.Type() != "veth" && l.Attrs().NetNsID < 0 { // otherwise IFLA_LINK is a peer, or in another namespace
			parents[l.Attrs().ParentIndex] = true
		}
		names[l.Attrs().Index] = l.Attrs().Name
		kinds[n] = kind{linkType: l.Type(), index: l.Attrs().Index, master: l.Attrs().MasterIndex}
	}
	// Both results are in the order of links. withCards counts the eth0 of a container as a network card.
	reaches := reachesOf(withCards(names, kinds))
	virtuals := virtualsOf(names, kinds)
	for n, l := range links {
		i := h.interfaceOf(l.Attrs(), addrs)
		i.Reach = reaches[n]
		i.Virtual = virtuals[n]
		i.VPN = isVPN(l)
		i.WasUplink = l.Attrs().Group == uplinkGroup
		i.Bridge = l.Type() == "bridge"
		i.Lower = l.Attrs().MasterIndex != 0 || parents[i.Index]
		f.Interfaces = append(f.Interfaces, i)
	}
	slices.SortFunc(f.Interfaces, func(a, b Interface) int { return cmp.Compare(a.Index, b.Index) })
	return names, nil
}

// isVPN returns Interface.VPN. A TAP interface is left out, because it gets routes by DHCP as a network card does.
func isVPN(l netlink.Link) bool {
	isTUN := l.Type() == "tuntap" && l.Attrs().Flags&net.FlagPointToPoint != 0
	return isTUN || slices.Contains([]string{"ovpn", "ovpn-dco", "vti", "vti6", "wireguard", "xfrm"}, l.Type())
}

// interfaceOf converts an interface, and picks its addresses from addrs, which are those of all interfaces.
func (h *Host) interfaceOf(a *netlink.LinkAttrs, addrs []netlink.Addr) Interface {
	i := Interface{
		Name:     a.Name,
		Index:    a.Index,
		Up:       a.Flags&net.FlagUp != 0,
		Running:  a.Flags&net.FlagRunning != 0,
		MTU:      a.MTU,
		Loopback: a.Flags&net.FlagLoopback != 0,
		Ours:     a.Name == h.cfg.Link,
	}
	for _, addr := range addrs {
		if addr.LinkIndex != a.Index || addr.IPNet == nil {
			continue
		}
		i.Addresses = append(i.Addresses, Address{
			Prefix: prefixOf(addr.IPNet, netlink.FAMILY_ALL),
			// An optimistic address is tentative too, but in use.
			Tentative: addr.Flags&(unix.IFA_F_TENTATIVE|unix.IFA_F_DADFAILED) != 0 &&
				addr.Flags&unix.IFA_F_OPTIMISTIC == 0,
			Deprecated: addr.Flags&unix.IFA_F_DEPRECATED != 0,
			// The flag is called IFA_F_SECONDARY for IPv4 and means
			// something harmless there.
			Temporary: addr.Flags&unix.IFA_F_TEMPORARY != 0 && addr.IP.To4() == nil,
		})
	}
	return i
}

// hostRoutes converts a route into one HostRoute for each next hop. names has the interface names by index.
func hostRoutes(r netlink.Route, family int, names map[int]string) []HostRoute {
	hr := HostRoute{
		Prefix:    prefixOf(r.Dst, family),
		Interface: names[r.LinkIndex],
		NextHop:   addrOf(r.Gw),
		Source:    addrOf(r.Src),
		MTU:       r.MTU,
		Metric:    r.Priority,
		Protocol:  int(r.Protocol),
		Scope:     int(r.Scope),
	}
	if via, ok := r.Via.(*netlink.Via); ok {
		hr.NextHop = addrOf(via.Addr)
	}
	if len(r.MultiPath) == 0 {
		return []HostRoute{hr}
	}
	var out []HostRoute
	for _, hop := range r.MultiPath {
		hr.Interface, hr.NextHop = names[hop.LinkIndex], addrOf(hop.Gw)
		out = append(out, hr)
	}
	return out
}
