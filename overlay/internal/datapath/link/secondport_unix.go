//go:build unix

package link

import (
	"net"

	"golang.org/x/sys/unix"
)

// writeWithoutWaiting sends datagrams until a write would wait or fails, and returns their number. It ignores deadlines.
func writeWithoutWaiting(c *net.UDPConn, bufs [][]byte) (sent int) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { // a closed socket sends nothing
		for ; sent < len(bufs); sent++ {
			if _, err := unix.Write(int(fd), bufs[sent]); err != nil {
				return
			}
		}
	})
	return sent
}
