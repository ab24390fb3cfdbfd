package netstack

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/waiter"
)

// udpConn is a UDP socket with the methods of *net.UDPConn, except those for control messages.
type udpConn struct {
	conn
	peer netip.AddrPort // not valid if it is not connected
}

// newUDPConn wraps an endpoint that is bound to local, and connected if peer is valid.
func (s *Stack) newUDPConn(ep tcpip.Endpoint, queue *waiter.Queue, network string, local, peer netip.AddrPort) *udpConn {
	var remote net.Addr
	if peer.IsValid() {
		remote = net.UDPAddrFromAddrPort(peer)
	}
	c := &udpConn{conn{s.newSocket(ep, network, net.UDPAddrFromAddrPort(local), remote)}, peer}
	c.watch(queue, c)
	return c
}

func (c *udpConn) Read(b []byte) (int, error) {
	if len(b) == 0 { // As in package net, an empty Read does not wait and consumes no datagram.
		return 0, c.opError("read", c.closedError())
	}
	n, _, err := c.ReadFromUDPAddrPort(b)
	return n, err
}

func (c *udpConn) ReadFrom(b []byte) (int, net.Addr, error) {
	n, from, err := c.ReadFromUDP(b)
	if err != nil {
		return n, nil, err
	}
	return n, from, nil
}

func (c *udpConn) ReadFromUDP(b []byte) (int, *net.UDPAddr, error) {
	n, from, err := c.ReadFromUDPAddrPort(b)
	if err != nil {
		return n, nil, err
	}
	return n, net.UDPAddrFromAddrPort(from), nil
}

// ReadFromUDPAddrPort drops the part of a datagram that does not fit.
func (c *udpConn) ReadFromUDPAddrPort(b []byte) (n int, from netip.AddrPort, err error) {
	err = c.await(&c.reading, func() error {
		got, err := c.ep.Read(new(tcpip.SliceWriter(b)), tcpip.ReadOptions{NeedRemoteAddr: true})
		_, emptyBuffer := err.(*tcpip.ErrBadBuffer) // b has no room. gVisor has consumed the datagram, so this is no error.
		if err != nil && !emptyBuffer {
			return tryError("read", err)
		}
		n, from = got.Count, addrPort(got.RemoteAddr)
		return nil
	})
	return n, from, c.opError("read", err)
}

func (c *udpConn) Write(b []byte) (int, error) {
	n, err := c.send(b, c.peer.Addr(), nil)
	return n, c.opError("write", err)
}

// WriteTo accepts a *net.UDPAddr, and any other address whose text is an IP address and a port.
func (c *udpConn) WriteTo(b []byte, to net.Addr) (int, error) {
	if addr, ok := to.(*net.UDPAddr); ok {
		return c.WriteToUDP(b, addr)
	}
	addr, err := netip.ParseAddrPort(fmt.Sprint(to))
	if err != nil {
		return 0, &net.OpError{Op: "write", Net: c.network, Source: c.local, Addr: to, Err: syscall.EINVAL}
	}
	return c.WriteToUDPAddrPort(b, addr)
}

func (c *udpConn) WriteToUDP(b []byte, to *net.UDPAddr) (int, error) {
	if to != nil && len(to.IP) == 0 { // As in package net, an address without an IP stands for this host.
		return c.WriteToUDPAddrPort(b, netip.AddrPortFrom(netip.IPv6Unspecified(), to.AddrPort().Port()))
	}
	return c.WriteToUDPAddrPort(b, to.AddrPort())
}

func (c *udpConn) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	n, err := c.sendTo(b, netip.AddrPortFrom(to.Addr().Unmap(), to.Port()))
	if err != nil {
		return n, &net.OpError{Op: "write", Net: c.network, Source: c.local, Addr: net.UDPAddrFromAddrPort(to), Err: err}
	}
	return n, nil
}

// sendTo checks the destination of an unconnected socket, and sends a datagram to it. A wildcard stands for this stack.
func (c *udpConn) sendTo(b []byte, to netip.AddrPort) (int, error) {
	switch {
	case c.peer.IsValid():
		return 0, net.ErrWriteToConnected
	case !to.IsValid():
		return 0, &net.AddrError{Err: "missing address"}
	}
	if err := checkFamily(c.network, to.Addr()); err != nil {
		return 0, err
	}
	to, err := c.stack.destination(c.network, to)
	if err != nil {
		return 0, err
	}
	return c.send(b, to.Addr(), new(fullAddress(to)))
}

// send sends a datagram. to is nil on a connected socket. The family of host, the destination, sets the size limit.
func (c *udpConn) send(b []byte, host netip.Addr, to *tcpip.FullAddress) (n int, err error) {
	limit := maxPacket - header.UDPMinimumSize
	if host.Is4() {
		limit -= header.IPv4MinimumSize // Unlike the IPv6 header, the IPv4 header counts for the packet length.
	}
	err = c.await(&c.writing, func() error {
		if len(b) > limit {
			return os.NewSyscallError("write", syscall.EMSGSIZE)
		}
		_, err := c.ep.Write(bytes.NewReader(b), tcpip.WriteOptions{To: to})
		if _, full := err.(*tcpip.ErrNoBufferSpace); full { // a full queue is packet loss, as on Linux (send(2))
			return nil
		}
		return tryError("write", err)
	})
	if err != nil {
		return 0, err
	}
	return len(b), nil
}

func (c *udpConn) Close() error { return c.close(c.ep.Close) }
