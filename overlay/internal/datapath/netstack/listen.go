package netstack

import (
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/waiter"
)

// listenBacklog is how many connections may wait to be accepted: Linux'
// default (net.core.somaxconn).
const listenBacklog = 4096

// Listen accepts TCP connections that come in through the device. Networks are tcp, tcp4 and tcp6; an empty or
// unspecified host means all local addresses, port 0 a free port. Errors as with DialContext.
func (s *Stack) Listen(network, address string) (net.Listener, error) {
	l := new(tcpListener)
	queue := new(waiter.Queue)
	ep, local, err := s.bind(isTCP(network), network, address, queue, func(ep tcpip.Endpoint, at netip.AddrPort) error {
		l.at = at
		l.family = network
		if !s.addListener(l) { // The address overlaps that of another listener.
			return os.NewSyscallError("bind", syscall.EADDRINUSE)
		}
		return syscallError("listen", ep.Listen(listenBacklog))
	})
	if err != nil {
		s.removeListener(l)
		return nil, err
	}
	l.socket = s.newSocket(ep, network, net.TCPAddrFromAddrPort(local), nil)
	l.watch(queue, l)
	return l, nil
}

// ListenPacket receives UDP packets that come in through the device, and sends
// some. Networks are udp, udp4 and udp6; addresses and errors as with Listen.
func (s *Stack) ListenPacket(network, address string) (net.PacketConn, error) {
	queue := new(waiter.Queue)
	ep, local, err := s.bind(isUDP(network), network, address, queue, func(tcpip.Endpoint, netip.AddrPort) error { return nil })
	if err != nil {
		return nil, err
	}
	return s.newUDPConn(ep, queue, network, local, netip.AddrPort{}), nil
}

// bind creates an endpoint, binds it to address, and calls afterBind with the endpoint and its address. validNetwork
// says whether the caller supports network. In the address that bind returns, the wildcard is replaced by an assigned
// address, because programs tell that address to their peers.
func (s *Stack) bind(
	validNetwork bool, network, address string, queue *waiter.Queue, afterBind func(tcpip.Endpoint, netip.AddrPort) error,
) (tcpip.Endpoint, netip.AddrPort, error) {
	at, err := resolve(network, address)
	if !validNetwork {
		err = net.UnknownNetworkError(network)
	}
	if err != nil {
		return nil, at, &net.OpError{Op: "listen", Net: network, Err: err}
	}
	ep, err := s.endpoint(network, at.Addr(), queue, func(ep tcpip.Endpoint) error {
		if !isWildcard(at.Addr()) && !s.local.Load().contains(at.Addr()) {
			return os.NewSyscallError("bind", syscall.EADDRNOTAVAIL)
		}
		if strings.HasSuffix(network, "4") && !s.local.Load().firstAssigned(true).IsValid() { // No IPv4 address is assigned.
			return ErrNoIPv4
		}
		// As in package net, TCP gets SO_REUSEADDR, so that the connections of an earlier listener do not block the port.
		ep.SocketOptions().SetReuseAddress(isTCP(network))
		if err := ep.Bind(fullAddress(at)); err != nil {
			return syscallError("bind", err)
		}
		bound, _ := ep.GetLocalAddress() // never fails
		at = netip.AddrPortFrom(at.Addr(), bound.Port)
		return afterBind(ep, at)
	})
	if err != nil {
		return nil, at, &net.OpError{Op: "listen", Net: network, Addr: netAddr(network, at), Err: err}
	}
	if !isWildcard(at.Addr()) {
		s.noteBound(at.Addr()) // The address is in use from here on, and answers pings.
	} else if own, err := s.destination(network, netip.AddrPortFrom(netip.Addr{}, at.Port())); err == nil {
		at = own // For the wildcard, destination returns the first assigned address.
	}
	return ep, at, nil
}

// tcpListener is a TCP listener with the methods of *net.TCPListener.
type tcpListener struct {
	*socket
	at     netip.AddrPort // may be the wildcard
	family string         // tcp, tcp4 or tcp6
}

// addListener registers l, or reports false if the address of l overlaps that of another listener. The check is needed
// because with SO_REUSEADDR gVisor, unlike Linux, lets a wildcard listener and a specific listener share a port.
func (s *Stack) addListener(l *tcpListener) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for other := range s.listeners {
		if l.at.Port() == other.at.Port() && (l.covers(other.at.Addr()) || other.covers(l.at.Addr())) {
			return false
		}
	}
	s.listeners[l] = struct{}{}
	return true
}

// covers reports whether l is a wildcard listener that accepts for a specific address.
func (l *tcpListener) covers(a netip.Addr) bool {
	acceptsFamily := l.family == "tcp" || strings.HasSuffix(l.family, "4") == a.Is4()
	return isWildcard(l.at.Addr()) && !isWildcard(a) && acceptsFamily
}

func (s *Stack) removeListener(l *tcpListener) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.listeners, l)
}

func (l *tcpListener) Accept() (accepted net.Conn, err error) {
	err = l.await(&l.reading, func() error {
		var from tcpip.FullAddress
		ep, queue, err := l.ep.Accept(&from)
		if err == nil {
			const inbound = true
			accepted = l.stack.newTCPConn(ep, queue, l.network, addrPort(from), inbound)
		}
		return tryError("accept", err)
	})
	if err != nil {
		return nil, &net.OpError{Op: "accept", Net: l.network, Addr: l.local, Err: err}
	}
	return accepted, nil
}

func (l *tcpListener) Addr() net.Addr { return l.local }

func (l *tcpListener) SetDeadline(t time.Time) error {
	return l.set(func() { l.reading.deadline.set(t) })
}

func (l *tcpListener) Close() error {
	return l.close(func() {
		l.ep.Close()
		l.stack.removeListener(l)
	})
}
