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

// Conn is an open UDP port, with a socket for each address family. Create a Conn with Listen. All methods are safe
// for concurrent use, but a Reader is not.
type Conn struct {
	// A socket is nil if the host lacks its family, or if the local address is of the other family.
	v4, v6 *socket
}

// opener opens the socket of one family; network is udp4 or udp6.
type opener func(network string, local netip.AddrPort) (*net.UDPConn, error)

// openTries limits the attempts of Listen to find an ephemeral port that is free in both address families.
const openTries = 100

// Listen opens a port on one address, or on all addresses of the host if the address is invalid or unspecified.
// For port 0, the system chooses a free port. The error is syscall.EADDRINUSE if the port is taken in either
// family, and syscall.EAFNOSUPPORT if the host has neither family.
func Listen(local netip.AddrPort) (*Conn, error) { return openConn(listen, local, &Config{}) }

// openConn is Listen with an opener and a configuration. For port 0, it tries again if the port that the system chose
// for IPv4 is taken in IPv6.
func openConn(open opener, local netip.AddrPort, cfg *Config) (*Conn, error) {
	var c *Conn
	err := error(syscall.EADDRINUSE)
	for try := 0; try < openTries && errors.Is(err, syscall.EADDRINUSE); try++ {
		c, err = openOnce(open, local, cfg)
		if local.Port() != 0 {
			break
		}
	}
	return c, err
}

// openOnce opens a socket for each family, all with the same port.
func openOnce(open opener, local netip.AddrPort, cfg *Config) (*Conn, error) {
	var c Conn
	var err error
	addr := local.Addr().Unmap()
	port := local.Port()
	all := !addr.IsValid() || addr.IsUnspecified()
	if all || addr.Is4() {
		c.v4, err = openFamily(open, "udp4", addr, port, cfg)
		if err != nil {
			return nil, err
		}
	}
	if c.v4 != nil {
		port = c.v4.port()
	}
	if all || addr.Is6() {
		c.v6, err = openFamily(open, "udp6", addr, port, cfg)
		if err != nil {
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
	err = portableListenError(err)
	if errors.Is(err, syscall.EAFNOSUPPORT) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return newSocket(c, network == "udp6", cfg), nil
}

// listen opens one socket with the options for this system. For port 0, it lets the system choose a port, closes that
// socket, and binds again with the explicit number. The reason is that a socket loses a port that the system chose when
// an administrator aborts the socket (ss -K; __udp_disconnect of the kernel). If another process takes the port in
// between, listen starts over.
func listen(network string, local netip.AddrPort) (*net.UDPConn, error) {
	if local.Port() != 0 {
		return listenOnce(network, local)
	}
	var err error
	for range openTries {
		var c *net.UDPConn
		c, err = listenOnce(network, local)
		if err != nil {
			return nil, err
		}
		port := uint16(c.LocalAddr().(*net.UDPAddr).Port)
		if err := c.Close(); err != nil {
			return nil, err
		}
		c, err = listenOnce(network, netip.AddrPortFrom(local.Addr(), port))
		if !errors.Is(portableListenError(err), syscall.EADDRINUSE) {
			return c, err
		}
	}
	return nil, err
}

func listenOnce(network string, local netip.AddrPort) (*net.UDPConn, error) {
	lc := net.ListenConfig{Control: controlSocket}
	address := ":" + strconv.Itoa(int(local.Port()))
	if local.Addr().IsValid() {
		address = local.String()
	}
	pc, err := lc.ListenPacket(context.Background(), network, address) // does not wait
	if err != nil {
		return nil, err
	}
	return pc.(*net.UDPConn), nil // ListenPacket returns this type for udp4 and udp6
}

// SourceTo returns the source address that the kernel selects for a destination, or an invalid address if there is
// no route. It sends nothing.
func SourceTo(to netip.AddrPort) netip.Addr {
	d := net.Dialer{Control: controlSocket}
	c, err := d.Dial("udp", to.String())
	if err != nil {
		return netip.Addr{}
	}
	defer func() { _ = c.Close() }() // nothing was sent
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone("")
}

// controlSocket is the Control function of listeners and dialers; network is udp4 or udp6.
func controlSocket(network, _ string, c syscall.RawConn) error {
	var err error
	controlErr := c.Control(func(fd uintptr) {
		err = prepare(fd, network == "udp6")
	})
	if controlErr != nil {
		return controlErr
	}
	return err
}

// sockets returns the sockets that are not nil.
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

// Write sends datagrams in order, in as few system calls as possible, and never blocks on Linux. The caller may
// reuse bufs afterwards. A datagram that fails does not hold back the other datagrams, and Write returns the last
// error: syscall.EAFNOSUPPORT without a socket for the address family, net.ErrClosed, or an error of the system.
func (c *Conn) Write(bufs [][]byte, to *Endpoint, o Options) (Result, error) {
	s, err := c.socketFor(to)
	if err != nil {
		return All(len(bufs), err) // All datagrams count as lost.
	}
	return s.send(bufs, to, o)
}

// Send is Write for data, and returns how many datagrams were sent. If datagrams do not fit into the send buffer,
// Send drops them and returns ErrFull.
func (c *Conn) Send(bufs [][]byte, to *Endpoint) (int, error) {
	r, err := c.Write(bufs, to, Options{})
	if err == nil && r.Taken < len(bufs) { // Taken counts the datagrams that were sent or lost. The others did not fit.
		err = ErrFull
	}
	return r.Taken - r.Lost, err
}

// SendWhole sends a control datagram with fragmentation forbidden, on this host too. If the datagram exceeds the
// MTU of the first link, the error is the system's EMSGSIZE. Linux and Windows ignore the cached path MTU.
func (c *Conn) SendWhole(b []byte, to *Endpoint) error {
	s, err := c.socketFor(to)
	if err != nil {
		return err
	}
	r, err := s.sendWhole(b, to)
	if r.Taken == 0 {
		return ErrFull
	}
	return err
}

func (c *Conn) socketFor(to *Endpoint) (*socket, error) {
	s := c.v6
	if to.to.Addr().Is4() {
		s = c.v4
	}
	if s == nil {
		return nil, syscall.EAFNOSUPPORT
	}
	return s, nil
}

// setMark sets the firewall mark of outgoing datagrams, on Linux.
func (c *Conn) setMark(mark uint32) error {
	for _, s := range c.sockets() {
		if err := s.setMark(mark); err != nil {
			return fmt.Errorf("firewall mark: %w", err)
		}
	}
	return nil
}
