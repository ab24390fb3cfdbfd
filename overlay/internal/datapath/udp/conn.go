package udp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"syscall"
)

// Conn is an open UDP port: a socket for each address family. Make one with
// Listen. All methods are safe for concurrent use; a Reader is for one goroutine.
type Conn struct{ v4, v6 *socket } // nil where the host lacks the family, or the address is of the other

// opener opens the socket of one family; network is udp4 or udp6.
type opener func(network string, local netip.AddrPort) (*net.UDPConn, error)

// openTries is how often Listen lets the system choose a port of IPv4 that is in
// use over IPv6 before it gives up.
const openTries = 100

// Listen opens a port at one address, or at all of every family that the host has
// if the address is not valid or unspecified. Port 0: the system chooses one that
// is free. The error is syscall.EADDRINUSE if the port is taken in either family,
// syscall.EAFNOSUPPORT if there is no family at all.
func Listen(local netip.AddrPort) (*Conn, error) { return openConn(listen, local, &Config{}) }

func openConn(open opener, local netip.AddrPort, cfg *Config) (*Conn, error) {
	var c *Conn
	err := error(syscall.EADDRINUSE)
	for try := 0; try < openTries && errors.Is(err, syscall.EADDRINUSE); try++ {
		if c, err = openOnce(open, local, cfg); local.Port() != 0 {
			break
		}
	}
	return c, err
}

// openOnce opens a socket for each family, all with the same port.
func openOnce(open opener, local netip.AddrPort, cfg *Config) (*Conn, error) {
	var c Conn
	var err error
	addr, port := local.Addr().Unmap(), local.Port()
	all := !addr.IsValid() || addr.IsUnspecified()
	if all || addr.Is4() {
		if c.v4, err = openFamily(open, "udp4", addr, port, cfg); err != nil {
			return nil, err
		}
	}
	if c.v4 != nil {
		port = c.v4.port()
	}
	if all || addr.Is6() {
		if c.v6, err = openFamily(open, "udp6", addr, port, cfg); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if c.v4 == nil && c.v6 == nil {
		return nil, syscall.EAFNOSUPPORT
	}
	return &c, nil
}

// openFamily returns nil if the host lacks the family.
func openFamily(open opener, network string, addr netip.Addr, port uint16, cfg *Config) (*socket, error) {
	if addr.IsUnspecified() {
		addr = netip.Addr{}
	}
	c, err := open(network, netip.AddrPortFrom(addr, port))
	if err = portableListenError(err); errors.Is(err, syscall.EAFNOSUPPORT) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return newSocket(c, network == "udp6", cfg), nil
}

// listen opens one socket with the options of its system. A port that the system chose is asked for by
// its number, too: only that one stays with the socket when an administrator aborts it (ss -K;
// __udp_disconnect of the kernel).
func listen(network string, local netip.AddrPort) (*net.UDPConn, error) {
	if local.Port() != 0 {
		return listenOnce(network, local)
	}
	var err error
	for range openTries {
		var c *net.UDPConn
		if c, err = listenOnce(network, local); err != nil {
			return nil, err
		}
		port := uint16(c.LocalAddr().(*net.UDPAddr).Port)
		if err := c.Close(); err != nil {
			return nil, err
		}
		if c, err = listenOnce(network, netip.AddrPortFrom(local.Addr(), port)); !errors.Is(portableListenError(err), syscall.EADDRINUSE) {
			return c, err
		}
	}
	return nil, err
}

func listenOnce(network string, local netip.AddrPort) (*net.UDPConn, error) {
	lc := net.ListenConfig{Control: control}
	text := ":" + strconv.Itoa(int(local.Port()))
	if local.Addr().IsValid() {
		text = local.String()
	}
	pc, err := lc.ListenPacket(context.Background(), network, text) // does not wait
	if err != nil {
		return nil, err
	}
	return pc.(*net.UDPConn), nil // what ListenPacket makes for these networks
}

// SourceTo is our address that the kernel picks for packets to an address; not valid
// if there is none. It sends nothing.
func SourceTo(to netip.AddrPort) netip.Addr {
	d := net.Dialer{Control: control}
	c, err := d.Dial("udp", to.String())
	if err != nil {
		return netip.Addr{}
	}
	defer func() { _ = c.Close() }() // nothing was sent
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone("")
}

// control prepares a socket; network is udp4 or udp6.
func control(network, _ string, c syscall.RawConn) error {
	var err error
	if e := c.Control(func(fd uintptr) { err = prepare(fd, network == "udp6") }); e != nil {
		return e
	}
	return err
}

// sockets are those that there are.
func (c *Conn) sockets() []*socket {
	all := make([]*socket, 0, 2)
	for _, s := range []*socket{c.v4, c.v6} {
		if s != nil {
			all = append(all, s)
		}
	}
	return all
}

// Close closes the port. Blocked readers get net.ErrClosed, and so does a second Close.
func (c *Conn) Close() error {
	var errs []error
	for _, s := range c.sockets() {
		errs = append(errs, s.close())
	}
	return errors.Join(errs...)
}

// LocalAddr is the address and port; [::] stands for all addresses of both families.
func (c *Conn) LocalAddr() netip.AddrPort {
	s := c.v6
	if s == nil {
		s = c.v4
	}
	return s.conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

// Readers returns one Reader for each family. Call it once.
func (c *Conn) Readers() []*Reader {
	var out []*Reader
	for _, s := range c.sockets() {
		out = append(out, newReader(s))
	}
	return out
}

// Write sends datagrams in order, in as few system calls as the system has, and never blocks on Linux.
// The memory may be used again afterwards. One that cannot be sent does not keep back the others: the
// error is that of the last. Errors: syscall.EAFNOSUPPORT without the family of the address,
// net.ErrClosed, what the system reports.
func (c *Conn) Write(bufs [][]byte, to *Endpoint, o Options) (Result, error) {
	s, err := c.family(to)
	if err != nil {
		return All(len(bufs), err)
	}
	return s.send(bufs, to, o)
}

// Send is Write for data, and returns how many datagrams were sent. It drops those for which the buffer
// has no room, with ErrFull.
func (c *Conn) Send(bufs [][]byte, to *Endpoint) (int, error) {
	r, err := c.Write(bufs, to, Options{})
	if err == nil && r.Taken < len(bufs) {
		err = ErrFull
	}
	return r.Taken - r.Lost, err
}

// SendWhole sends a control datagram with fragmentation forbidden, on this host too. If it exceeds the MTU
// of the first link, the error is the system's EMSGSIZE. Linux and Windows ignore the cached path MTU.
func (c *Conn) SendWhole(b []byte, to *Endpoint) error {
	s, err := c.family(to)
	if err != nil {
		return err
	}
	r, err := s.sendWhole(b, to)
	if r.Taken == 0 {
		return ErrFull
	}
	return err
}

func (c *Conn) family(to *Endpoint) (*socket, error) {
	s := c.v6
	if to.to.Addr().Is4() {
		s = c.v4
	}
	if s == nil {
		return nil, syscall.EAFNOSUPPORT
	}
	return s, nil
}

// setMark marks what is sent with a firewall mark, on Linux.
func (c *Conn) setMark(mark uint32) error {
	for _, s := range c.sockets() {
		if err := s.setMark(mark); err != nil {
			return fmt.Errorf("firewall mark: %w", err)
		}
	}
	return nil
}
