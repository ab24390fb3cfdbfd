package portmap

import "syscall"

// hearRefusals makes the kernel report ICMP errors on a socket, which it otherwise does only for connected sockets
// (ip(7), IP_RECVERR). Most routers do not speak PCP, and their port unreachable lets the search continue at once.
func hearRefusals(_, _ string, c syscall.RawConn) error {
	// If the option fails, the search only has to wait for its timeouts.
	return c.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_IP, syscall.IP_RECVERR, 1) })
}
