package hostnet

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Injector makes packets arrive on an interface as if a neighbour had sent them, so that they meet the same tc filters,
// firewall rules, routing rules and reverse path filter. It writes them to a TAP interface, whose tc filter redirects
// them to the ingress of the other interface (act_mirred, since Linux 4.10). The TAP interface ends with the process.
type Injector struct {
	fd     int
	header []byte // the two Ethernet addresses
}

// Inject returns an Injector for an interface. from is the Ethernet address of the neighbour; it may be the zero value.
func Inject(link string, from MAC) (*Injector, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	tap, err := redirectTAP(fd, link)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("inject packets on %s, which needs the modules sch_ingress, cls_u32 and act_mirred: %w", link, err), unix.Close(fd))
	}
	if from == (MAC{}) {
		from = MAC{2, 0, 0, 0, 0, 1} // locally administered; a bridge drops the zero address
	}
	return &Injector{fd, slices.Concat(tap.Attrs().HardwareAddr, from[:])}, nil
}

// redirectTAP creates a TAP interface on fd, an open /dev/net/tun, and redirects its ingress to the ingress of link.
// It sets the Ethernet address that the TAP interface already has, because udev replaces an address that the kernel has chosen.
func redirectTAP(fd int, link string) (netlink.Link, error) {
	target, err := netlink.LinkByName(link)
	if err != nil {
		return nil, err
	}
	request, err := unix.NewIfreq(InjectorPrefix + "%d")
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, err
	}
	tap, err := netlink.LinkByName(request.Name())
	if err != nil {
		return nil, err
	}
	redirect := netlink.NewMirredAction(target.Attrs().Index)
	redirect.MirredAction = netlink.TCA_INGRESS_REDIR
	index := tap.Attrs().Index
	ingress := netlink.MakeHandle(0xffff, 0)
	qdisc := &netlink.Ingress{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: index, Handle: ingress, Parent: netlink.HANDLE_INGRESS}}
	matchAll := &netlink.U32{
		FilterAttrs: netlink.FilterAttrs{LinkIndex: index, Parent: ingress, Protocol: unix.ETH_P_ALL},
		Actions:     []netlink.Action{redirect},
	}
	return tap, cmp.Or( // the first error causes the later errors
		netlink.LinkSetHardwareAddr(tap, tap.Attrs().HardwareAddr),
		netlink.QdiscAdd(qdisc),
		netlink.FilterAdd(matchAll),
		netlink.LinkSetUp(tap))
}

// Send injects an IP packet.
func (i *Injector) Send(packet []byte) error {
	protocol := uint16(unix.ETH_P_IP)
	if packet[0]>>4 == 6 {
		protocol = unix.ETH_P_IPV6
	}
	_, err := unix.Write(i.fd, slices.Concat(i.header, binary.BigEndian.AppendUint16(nil, protocol), packet))
	return err
}

// Close removes the TAP interface.
func (i *Injector) Close() error { return unix.Close(i.fd) }
