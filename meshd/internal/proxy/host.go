package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"syscall"
)

// host opens sockets of this host.
type host struct{}

func (host) Listen(network, address string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(context.Background(), family(network, address), address)
}

func (host) ListenPacket(network, address string) (net.PacketConn, error) {
	return new(net.ListenConfig).ListenPacket(context.Background(), family(network, address), address)
}

// family keeps 0.0.0.0 from meaning IPv6 too, as it does in package net.
func family(network, address string) string {
	if at, err := netip.ParseAddrPort(address); err == nil && at.Addr().Is4() {
		return network + "4"
	}
	return network
}

// refuseBroadcast clears SO_BROADCAST, which package net sets on UDP sockets. A router does not forward directed
// broadcasts either (RFC 2644).
func refuseBroadcast(network, _ string, c syscall.RawConn) (err error) {
	if !strings.HasPrefix(network, "udp") {
		return nil
	}
	controlErr := c.Control(func(fd uintptr) { err = clearBroadcast(syscall.SetsockoptInt, fd) })
	return errors.Join(controlErr, err)
}

// clearBroadcast is generic because a socket is an int on Unix and a Handle on Windows.
func clearBroadcast[Socket ~int | ~uintptr](setsockopt func(Socket, int, int, int) error, fd uintptr) error {
	return setsockopt(Socket(fd), syscall.SOL_SOCKET, syscall.SO_BROADCAST, 0)
}
