package udp

import (
	"errors"

	"golang.org/x/sys/unix"
)

// A send socket is bound to the gateway's port and a multicast address. Such a socket never receives a unicast
// datagram, and the kernel selects its source address by route (__inet_bind and __inet6_bind). The two groups are
// reserved for documentation (RFC 6676), and are not joined.
var (
	sendGroup4 = [4]byte{233, 252, 0, 1}
	sendGroup6 = [16]byte{0xff, 0x0e, 10: 0x0d, 0xb8, 15: 1}
)

// openSendSockets returns the send sockets for the port of receiver, which is bound to all addresses. After an error,
// such as a lack of descriptors, the result has fewer sockets or none.
//
// To share its port, receiver needs SO_REUSEADDR. It has that option only during this call, so that no other process can
// bind the port later. The sockets are not opened on demand, because by then the thread may be in another network
// namespace.
func openSendSockets(receiver int, port uint16, v6, few bool) (all []*sendBuffer) {
	if enable(receiver, unix.SOL_SOCKET, unix.SO_REUSEADDR) != nil {
		return nil
	}
	n := sendSockets
	if few {
		n = fewSendSockets
	}
	for range n {
		fd, err := openSendSocket(port, v6)
		if err != nil {
			break
		}
		all = append(all, &sendBuffer{fd: fd})
	}
	_ = unix.SetsockoptInt(receiver, unix.SOL_SOCKET, unix.SO_REUSEADDR, 0) // setting this option succeeded above
	return all
}

func openSendSocket(port uint16, v6 bool) (int, error) {
	family := unix.AF_INET
	local := unix.Sockaddr(&unix.SockaddrInet4{Port: int(port), Addr: sendGroup4})
	if v6 {
		family = unix.AF_INET6
		local = &unix.SockaddrInet6{Port: int(port), Addr: sendGroup6}
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return -1, err
	}
	err = errors.Join(
		prepareSending(fd, v6),
		enable(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 0), // the smallest receive buffer: the socket is never read
	)
	if err == nil && v6 {
		err = enable(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY)
	}
	if err == nil {
		err = unix.Bind(fd, local)
	}
	if err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}
