package smoketest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// rawNetwork sends packets with headers of their own, and sees what the host
// receives before its kernel has looked for an address. It is used by one
// goroutine.
type rawNetwork struct {
	out, in int // descriptors
	buf     []byte
}

// receiveFor is how long receive waits.
const receiveFor = 20 * time.Millisecond

func openNetwork(ipv4 bool) (_ network, err error) {
	n := &rawNetwork{out: -1, in: -1, buf: make([]byte, 65536)}
	defer func() {
		if err != nil {
			err = errors.Join(err, n.close())
		}
	}()
	family, protocol, filter := unix.AF_INET, uint16(unix.ETH_P_IP), filter4
	if !ipv4 {
		family, protocol, filter = unix.AF_INET6, unix.ETH_P_IPV6, filter6
	}
	// IPPROTO_RAW: the header is ours.
	if n.out, err = unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW); err != nil {
		return nil, fmt.Errorf("open raw socket: %w", err)
	}
	// Without a protocol nothing is received before the filter is in place.
	if n.in, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0); err != nil {
		return nil, fmt.Errorf("open packet socket: %w", err)
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.SetsockoptSockFprog(n.in, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program); err != nil {
		return nil, fmt.Errorf("filter packets: %w", err)
	}
	wait := unix.NsecToTimeval(int64(receiveFor))
	if err := unix.SetsockoptTimeval(n.in, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &wait); err != nil {
		return nil, fmt.Errorf("limit waiting: %w", err)
	}
	if err := unix.Bind(n.in, &unix.SockaddrLinklayer{Protocol: networkOrder(protocol)}); err != nil {
		return nil, fmt.Errorf("receive packets: %w", err)
	}
	return n, nil
}

// networkOrder is v as the kernel wants it in a struct sockaddr_ll.
func networkOrder(v uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, v))
}

// The filters, in the classic form of BPF, pass UDP to echoPort; of IPv4 no later
// fragments.
var (
	filter4 = []unix.SockFilter{
		{Code: 0x30, K: 9},               // ldb [9]
		{Code: 0x15, Jf: 6, K: 17},       // jeq udp
		{Code: 0x28, K: 6},               // ldh [6]
		{Code: 0x45, Jt: 4, K: 0x1fff},   // jset a later fragment
		{Code: 0xb1, K: 0},               // ldxb 4*([0]&0xf)
		{Code: 0x48, K: 2},               // ldh [x+2]
		{Code: 0x15, Jf: 1, K: echoPort}, // jeq
		{Code: 0x06, K: 0xffff},          // ret all
		{Code: 0x06, K: 0},               // ret nothing
	}
	filter6 = []unix.SockFilter{
		{Code: 0x30, K: 6},
		{Code: 0x15, Jf: 3, K: 17},
		{Code: 0x28, K: 42},
		{Code: 0x15, Jf: 1, K: echoPort},
		{Code: 0x06, K: 0xffff},
		{Code: 0x06, K: 0},
	}
)

func (n *rawNetwork) send(b []byte, to netip.Addr) error {
	if to.Is4() {
		return unix.Sendto(n.out, b, 0, &unix.SockaddrInet4{Addr: to.As4()})
	}
	return unix.Sendto(n.out, b, 0, &unix.SockaddrInet6{Addr: to.As16()})
}

func (n *rawNetwork) receive() ([]byte, error) {
	size, from, err := unix.Recvfrom(n.in, n.buf, 0)
	switch {
	case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EINTR), errors.Is(err, unix.ENETDOWN):
		return nil, nil
	case err != nil:
		return nil, err
	}
	if link, ok := from.(*unix.SockaddrLinklayer); !ok || link.Pkttype == unix.PACKET_OUTGOING {
		return nil, nil
	}
	return n.buf[:size], nil
}

func (n *rawNetwork) close() error {
	var errs []error
	for _, fd := range []int{n.out, n.in} {
		if fd >= 0 {
			errs = append(errs, unix.Close(fd))
		}
	}
	return errors.Join(errs...)
}
