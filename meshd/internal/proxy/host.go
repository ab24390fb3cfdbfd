package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

// host opens sockets of this host.
type host struct{}

func (host) Listen(network, address string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(context.Background(), family(network, address), address)
}

func (host) ListenPacket(network, address string) (net.PacketConn, error) {
	return new(net.ListenConfig).ListenPacket(context.Background(), family(network, address), address)
}

// family returns "tcp4" or "udp4" for an IPv4 address, and otherwise network. With plain "tcp" or "udp", package net
// would listen on IPv6 too for 0.0.0.0.
func family(network, address string) string {
	if at, err := netip.ParseAddrPort(address); err == nil && at.Addr().Is4() {
		return network + "4"
	}
	return network
}

var errOwnListener = errors.New("this is a listener of meshd, through which another site would use the identity of this gateway")

// refuseOwnListeners returns the net.Dialer.Control of proxyLAN. That function refuses connections to meshd's own proxy and
// forwarded ports, through which another site could act as this gateway. It also refuses broadcasts.
func refuseOwnListeners(c conf.Proxies) func(network, address string, socket syscall.RawConn) error {
	listeners := append([]conf.Forward{{Protocol: "tcp", Listen: c.Listen}}, c.Forward...)
	return func(network, address string, socket syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		for _, l := range listeners {
			samePort := l.Listen.Port() == to.Port() && strings.HasPrefix(network, l.Protocol) // network is such as "tcp4"
			if samePort && receivesFor(l.Listen.Addr(), to.Addr()) {
				return errOwnListener
			}
		}
		return refuseBroadcast(network, address, socket)
	}
}

// receivesFor reports whether a socket of this host that is bound to the address bound may get the packets for to.
func receivesFor(bound, to netip.Addr) bool {
	if bound == to {
		return true
	}
	return bound.IsUnspecified() && mayBeOwn(to)
}

// mayBeOwn reports whether an address belongs to this host. It is true if the addresses cannot be read.
func mayBeOwn(addr netip.Addr) bool {
	list, err := net.InterfaceAddrs()
	if err != nil || addr.IsLoopback() || addr.IsUnspecified() {
		return true
	}
	return slices.ContainsFunc(list, func(a net.Addr) bool {
		p, err := netip.ParsePrefix(a.String())
		return err == nil && p.Addr() == addr
	})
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
