package hostnet

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/vishvananda/netlink"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// ConfigureTunnel brings an interface up, and adds the addresses and routes that it lacks. It adds them as ip(8) would,
// without RouteProtocol. They need no journal, because they vanish with the interface.
// If the host has a route with the same prefix and metric, that route stays.
func ConfigureTunnel(name string, t site.HostTunnel) error {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	if err != nil {
		return fmt.Errorf("bring %s up: %w", name, err)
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
		route := &netlink.Route{LinkIndex: link.Attrs().Index, Dst: ipNet(r.Prefix), Gw: r.Via.AsSlice(), Priority: r.Metric}
		if err := netlink.RouteAdd(route); err != nil && !errors.Is(err, fs.ErrExist) {
			errs = append(errs, fmt.Errorf("add route %v to %s: %w", r.Prefix, name, err))
		}
	}
	return errors.Join(errs...)
}
