//go:build !linux

package tlstunnel

import "net"

// tune does nothing: the system's own times hold.
func tune(net.Conn) {}
