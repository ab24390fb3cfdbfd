//go:build !unix

package link

import "net"

func writeWithoutWaiting(*net.UDPConn, [][]byte) (sent int) { return 0 }
