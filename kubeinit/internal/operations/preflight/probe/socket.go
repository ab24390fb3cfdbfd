package probe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// socket is the UDP socket of an agent. Its datagrams leave with a fixed TTL, and are never fragmented, even if the kernel
// knows of a smaller path MTU. Each received datagram has the time at which the kernel received it.
type socket struct {
	conn    *net.UDPConn
	oob     []byte   // the buffer of read for control messages
	capture *capture // nil unless the address is in a pod range; read then uses the capture instead of conn
}

// datagram is a received UDP datagram.
type datagram struct {
	payload []byte // in the reader's buffer
	from    netip.AddrPort
	ttl     uint8
	at      int64     // CLOCK_REALTIME of the reception, in nanoseconds
	readAt  time.Time // when the agent read the datagram in user space
}

// socketBuffer holds the datagrams that arrive while the agent waits for a CPU: one second of probes from a dozen
// peers.
const socketBuffer = 1 << 20

// listenProbe opens the probe port. pods says that addr is in a pod range, and may be assigned to no interface. The socket
// then sends from that address anyway, and receives through a packet socket (see capture).
func listenProbe(addr netip.AddrPort, pods bool) (*socket, error) {
	lc := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		var err error
		control := raw.Control(func(fd uintptr) { err = setProbeOptions(int(fd), addr.Addr().Is4(), pods) })
		return errors.Join(control, err)
	}}
	c, err := lc.ListenPacket(context.Background(), "udp", addr.String())
	if err != nil {
		return nil, fmt.Errorf("open probe port: %w", err)
	}
	u := c.(*net.UDPConn)
	u.SetReadBuffer(socketBuffer) //nolint:errcheck // the kernel gives what it may
	s := &socket{conn: u, oob: make([]byte, 256)}
	if pods {
		if s.capture, err = openCapture(addr); err != nil {
			return nil, errors.Join(err, u.Close())
		}
	}
	return s, nil
}

func (s *socket) port() uint16 {
	return s.conn.LocalAddr().(*net.UDPAddr).AddrPort().Port()
}

func (s *socket) Close() error {
	if s.capture != nil {
		return errors.Join(s.capture.file.Close(), s.conn.Close())
	}
	return s.conn.Close()
}

func (s *socket) write(b []byte, to netip.AddrPort) error {
	_, err := s.conn.WriteToUDPAddrPort(b, to)
	return err
}

// read returns the next datagram, whose payload is in buf. Only one goroutine may call read.
func (s *socket) read(buf []byte) (datagram, error) {
	if s.capture != nil {
		return s.capture.read(buf)
	}
	n, oobn, _, from, err := s.conn.ReadMsgUDPAddrPort(buf, s.oob)
	if err != nil {
		return datagram{}, err
	}
	now := time.Now()
	d := datagram{payload: buf[:n], from: netip.AddrPortFrom(from.Addr().Unmap(), from.Port()), at: now.UnixNano(), readAt: now}
	messages, err := unix.ParseSocketControlMessage(s.oob[:oobn])
	if err != nil {
		return d, nil // The datagram is usable without the kernel's timestamp and the TTL.
	}
	for _, m := range messages {
		d.applyControlMessage(m)
	}
	return d, nil
}

// linkMTU returns the MTU of the outgoing interface for addr. It takes the interface that has the source address which the
// kernel chooses for addr. On a host that runs the mesh itself, that address is on the loopback interface, through which no
// packet leaves. In that case, linkMTU returns the MTU of the route.
func linkMTU(addr netip.AddrPort) (int, error) {
	c, err := net.Dial("udp", addr.String()) // This sends nothing, but makes the kernel choose the source address.
	if err != nil {
		return 0, fmt.Errorf("route to %s: %w", addr.Addr(), err)
	}
	defer c.Close()
	source := c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	link, err := linkOf(source)
	if err != nil {
		return 0, err
	}
	if link.Flags&net.FlagLoopback != 0 && !source.IsLoopback() {
		return pathMTU(addr)
	}
	return link.MTU, nil
}

// linkOf returns the interface that has an address. A loopback address only needs to be within a prefix of the interface.
func linkOf(addr netip.Addr) (*net.Interface, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	for _, l := range links {
		addrs, err := l.Addrs()
		if err != nil {
			return nil, fmt.Errorf("list addresses of %s: %w", l.Name, err)
		}
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			if err != nil {
				continue
			}
			assigned := p.Addr().Unmap().WithZone("") == addr
			inLoopbackPrefix := addr.IsLoopback() && p.Contains(addr)
			if assigned || inLoopbackPrefix {
				return &l, nil
			}
		}
	}
	return nil, fmt.Errorf("no interface has %s", addr)
}

func isInUse(err error) bool { return errors.Is(err, unix.EADDRINUSE) }

// portState classifies the result of dialling a TCP port.
func portState(err error) PortState {
	switch {
	case err == nil:
		return PortOpen
	case errors.Is(err, unix.ECONNREFUSED):
		return PortRefused
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded), errors.Is(err, unix.ETIMEDOUT):
		return PortFiltered
	default:
		return PortUnreachable
	}
}
