package probe

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

// openCapture captures the datagrams for an address and a port, on all interfaces.
func openCapture(addr netip.AddrPort) (*capture, error) {
	// The BPF filter accepts UDP packets for the port, and parseUDP checks the address. protocolAt and portAt are the offsets
	// of the IP protocol number and of the UDP destination port, from the start of the IP header.
	protocol, protocolAt := uint16(unix.ETH_P_IP), uint32(9)
	if addr.Addr().Is6() {
		protocol, protocolAt = unix.ETH_P_IPV6, 6
	}
	portAt := uint32(headersFor(addr.Addr()) - udpHeader + 2)
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: protocolAt},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.IPPROTO_UDP, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: portAt},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(addr.Port()), Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0xffff}, // accept
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},      // drop
	}
	// Without a protocol, the socket receives nothing before the filter is attached.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open packet socket: %w", err)
	}
	if err := errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, socketBuffer),
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: networkOrder(protocol)}),
	); err != nil {
		return nil, errors.Join(fmt.Errorf("set up packet socket: %w", err), unix.Close(fd))
	}
	return &capture{file: os.NewFile(uintptr(fd), "packet socket"), addr: addr.Addr()}, nil
}
