//go:build linux

package kubelab

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
)

// Addresses returns the host's present IPv4 addresses, except those of 127.0.0.0/8. It starts no program on the host.
func (h *Host) Addresses() (addresses []netip.Addr, _ error) {
	err := h.Net().Do(func() error {
		all, err := netlink.AddrList(nil, netlink.FAMILY_V4)
		for _, a := range all {
			if address, _ := netip.AddrFromSlice(a.IP.To4()); !address.IsLoopback() {
				addresses = append(addresses, address)
			}
		}
		return err
	})
	if errors.Is(err, netlink.ErrDumpInterrupted) { // an address has changed meanwhile
		return h.Addresses()
	}
	return addresses, err
}

// ListeningPorts returns the TCP ports on which the host listens at other than loopback addresses, in either family. It
// starts no program on the host.
func (h *Host) ListeningPorts() (ports []uint16, _ error) {
	err := h.Net().Do(func() error {
		ipv4, err4 := netlink.SocketDiagTCP(netlink.FAMILY_V4)
		ipv6, err6 := netlink.SocketDiagTCP(netlink.FAMILY_V6)
		for _, socket := range slices.Concat(ipv4, ipv6) {
			if socket.State == netlink.TCP_LISTEN && !socket.ID.Source.IsLoopback() {
				ports = append(ports, socket.ID.SourcePort)
			}
		}
		return errors.Join(err4, err6)
	})
	return ports, err
}
