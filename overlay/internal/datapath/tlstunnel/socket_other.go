//go:build !linux

package tlstunnel

import "net"

func newSocket(conn net.Conn) socket { return portableSocket{conn} }
