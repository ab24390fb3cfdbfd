package hostnet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// ConfigureTunnel brings an interface up, and adds the addresses and routes that it lacks. It adds them as ip(8) would,
// without RouteProtocol. They need no journal, because they vanish with the interface.
// If the host has a route with the same prefix and metric, that route stays. With t.Down, the interface goes down
// instead, and gets only its addresses.
func ConfigureTunnel(name string, t site.HostTunnel) error {
	setState, state := netlink.LinkSetUp, "up"
	if t.Down {
		setState, state = netlink.LinkSetDown, "down"
		t.Routes = nil
	}
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = setState(link)
	}
	if err != nil {
		return fmt.Errorf("bring %s %s: %w", name, state, err)
	}
	var errs []error
	if t.QueueLength != 0 && link.Attrs().TxQLen != t.QueueLength {
		if err := netlink.LinkSetTxQLen(link, t.QueueLength); err != nil {
			errs = append(errs, fmt.Errorf("set the queue length of %s: %w", name, err))
		}
	}
	for _, p := range t.Addresses {
		address := &netlink.Addr{IPNet: ipNetHost(p)}
		if p.Addr().Is4() {
			address.Broadcast = make([]byte, 4) // none; the library would derive one
		}
		if p.Addr().Is4() && t.Peer.IsValid() {
			address.Peer = ipNetHost(cidr.Host(t.Peer))
		}
		if err := netlink.AddrAdd(link, address); err != nil && !errors.Is(err, fs.ErrExist) {
			errs = append(errs, fmt.Errorf("add address %v to %s: %w", p, name, err))
		}
	}
	for _, r := range t.Routes {
		if err := netlink.RouteAdd(tunnelRoute(link, r)); err != nil && !errors.Is(err, fs.ErrExist) {
			errs = append(errs, fmt.Errorf("add route %v to %s: %w", r.Prefix, name, err))
		}
	}
	return errors.Join(errs...)
}

// RemoveTunnelRoutes removes routes that ConfigureTunnel has added, if they still exist.
func RemoveTunnelRoutes(name string, routes []site.TunnelRoute) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("remove routes from %s: %w", name, err)
	}
	var errs []error
	for _, r := range routes {
		if err := netlink.RouteDel(tunnelRoute(link, r)); err != nil && !errors.Is(err, unix.ESRCH) {
			errs = append(errs, fmt.Errorf("remove route %v from %s: %w", r.Prefix, name, err))
		}
	}
	return errors.Join(errs...)
}

// tunnelRoute has the protocol of ip(8), so that a removal never matches the route of a routing daemon.
func tunnelRoute(link netlink.Link, r site.TunnelRoute) *netlink.Route {
	return &netlink.Route{
		LinkIndex: link.Attrs().Index, Dst: ipNet(r.Prefix), Gw: r.Via.AsSlice(), Priority: r.Metric, Protocol: unix.RTPROT_BOOT,
	}
}

// SetAroundTunnels installs the routes of Facts.PlanTunnel that lead around the tunnels, and removes the others. They are
// in the main table and apply to all packets, as those of OpenVPN do. Close removes them, and so does Open after a crash.
func (h *Host) SetAroundTunnels(ctx context.Context, want []BypassRoute) error {
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	return h.setAroundTunnels(h.cfg.Link, want)
}

func (h *Host) setAroundTunnels(overlay string, want []BypassRoute) error {
	metric := aroundMetric | bypassTable(overlay)<<1&aroundMask
	var errs []error
	var have, routes []netlink.Route
	for _, family := range families {
		marked, err := h.routes.marked(family)
		if err != nil {
			return err
		}
		have = append(have, marked...)
	}
	have = slices.DeleteFunc(have, func(r netlink.Route) bool { return r.Priority&^1 != metric })
	add := func(w BypassRoute, metric int) {
		r, err := h.kernelBypassRoute(w, unix.RT_TABLE_MAIN)
		r.Priority = metric
		isNew := !slices.ContainsFunc(routes, func(o netlink.Route) bool { return prefixMetricOf(o) == prefixMetricOf(r) })
		if err != nil {
			errs = append(errs, fmt.Errorf("route to %v through %v: %w", w.To, w, err))
		} else if isNew { // two tunnels may have one peer
			routes = append(routes, r)
		}
	}
	for _, w := range want {
		// The kernel deletes a route when its uplink goes down. A throw route then keeps the tunnel's packets out of the tunnel.
		add(BypassRoute{To: w.To}, metric+1)
		if w.Interface != "" {
			add(w, metric)
		}
	}
	_, err := h.syncRoutes(have, routes, addFirst)
	return errors.Join(append(errs, err)...)
}
