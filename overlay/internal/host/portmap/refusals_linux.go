package portmap

import "syscall"

// hearRefusals has the kernel report that the gateway refuses a packet, which it otherwise tells connected sockets alone
// (ip(7), IP_RECVERR). Most routers do not speak PCP, and the search goes on at once.
func hearRefusals(_, _ string, c syscall.RawConn) error {
	// Without it the answer is waited for, which is no fault.
	return c.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_IP, syscall.IP_RECVERR, 1) })
}
