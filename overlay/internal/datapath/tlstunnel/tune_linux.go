package tlstunnel

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// lostTime is how long the other end may acknowledge nothing. A firewall that forgot
	// the connection says nothing, and the system would try for a quarter of an hour.
	lostTime = 5 * time.Second
	// unsentMost is what the system takes before it has sent it, in bytes: what waits there
	// cannot be overtaken.
	unsentMost = 16 << 10
)

// tune makes a connection notice its end, and keep short what waits in the system
// (tcp(7), TCP_USER_TIMEOUT; Linux, Documentation/networking/ip-sysctl.rst, tcp_notsent_lowat).
func tune(conn net.Conn) {
	c, ok := conn.(*net.TCPConn)
	if !ok {
		return
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return // it is closed, which reading reports
	}
	_ = raw.Control(func(fd uintptr) { // without them it is slower
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(lostTime/time.Millisecond))
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, unsentMost)
	})
}
