package rebind

import (
	"cmp"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"
)

// udpConn is a UDP socket of a Stack.
type udpConn interface {
	net.PacketConn
	net.Conn
	ReadFromUDP([]byte) (int, *net.UDPAddr, error)
	ReadFromUDPAddrPort([]byte) (int, netip.AddrPort, error)
	WriteToUDP([]byte, *net.UDPAddr) (int, error)
	WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
	SetReadBuffer(int) error
	SetWriteBuffer(int) error
}

// packetConn is a udpConn that moves from stack to stack. LocalAddr returns its address on the current stack.
type packetConn struct{ socket[udpConn] }

// ListenPacket is Stack.ListenPacket for a socket that moves with the set. Between two stacks, its reads wait, and its
// writes fail with ENETUNREACH, as on a host whose link is down.
func (s *Set) ListenPacket(network, address string) (net.PacketConn, error) {
	bind := func(stack Stack, address string) (udpConn, net.Addr, error) {
		bound, err := stack.ListenPacket(network, address)
		if err != nil {
			return nil, nil, err
		}
		return bound.(udpConn), bound.LocalAddr(), nil
	}
	c := &packetConn{socket[udpConn]{set: s, network: network, bind: bind}}
	if err := c.open(address); err != nil {
		return nil, err
	}
	return c, nil
}

// readFrom calls one of the methods of udpConn that return the sender.
func readFrom[A any](c *packetConn, b []byte, read func(udpConn, []byte) (int, A, error)) (n int, from A, err error) {
	err = c.read("read", func(current udpConn) (err error) {
		n, from, err = read(current, b)
		return err
	})
	return n, from, err
}

// writeTo calls one of the methods of udpConn that take a destination.
// If the stack has ended, the error is ENETUNREACH, unless the socket has ended permanently.
func writeTo[A any](c *packetConn, b []byte, to A, write func(udpConn, []byte, A) (int, error)) (int, error) {
	before := c.state()
	n, err := write(before.current, b, to)
	if errors.Is(err, net.ErrClosed) {
		err = before.opError("write", cmp.Or[error](c.state().err, syscall.ENETUNREACH))
	}
	return n, err
}

func (c *packetConn) Read(b []byte) (int, error) {
	n, _, err := c.ReadFromUDPAddrPort(b)
	return n, err
}

func (c *packetConn) ReadFrom(b []byte) (int, net.Addr, error) {
	return readFrom(c, b, udpConn.ReadFrom)
}

func (c *packetConn) ReadFromUDP(b []byte) (int, *net.UDPAddr, error) {
	return readFrom(c, b, udpConn.ReadFromUDP)
}

func (c *packetConn) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	return readFrom(c, b, udpConn.ReadFromUDPAddrPort)
}

func (c *packetConn) WriteTo(b []byte, to net.Addr) (int, error) {
	return writeTo(c, b, to, udpConn.WriteTo)
}

func (c *packetConn) WriteToUDP(b []byte, to *net.UDPAddr) (int, error) {
	return writeTo(c, b, to, udpConn.WriteToUDP)
}

func (c *packetConn) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	return writeTo(c, b, to, udpConn.WriteToUDPAddrPort)
}

func (c *packetConn) Write(b []byte) (int, error) { return c.state().current.Write(b) }
func (c *packetConn) LocalAddr() net.Addr         { return c.state().local }
func (c *packetConn) RemoteAddr() net.Addr        { return nil }

func (c *packetConn) SetDeadline(t time.Time) error {
	return cmp.Or(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

func (c *packetConn) SetReadDeadline(t time.Time) error {
	return c.setReadDeadline(t, udpConn.SetReadDeadline)
}

func (c *packetConn) SetWriteDeadline(t time.Time) error {
	return c.setOption("write deadline", func(current udpConn) error { return current.SetWriteDeadline(t) })
}

func (c *packetConn) SetReadBuffer(bytes int) error {
	return c.setOption("read buffer", func(current udpConn) error { return current.SetReadBuffer(bytes) })
}

func (c *packetConn) SetWriteBuffer(bytes int) error {
	return c.setOption("write buffer", func(current udpConn) error { return current.SetWriteBuffer(bytes) })
}
