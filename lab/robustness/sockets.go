//go:build linux

package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// host keeps one thread inside a host of the laboratory. Entering the namespaces for each socket would cost too much.
type host struct {
	calls chan func()
	done  chan struct{}
}

// enter starts the thread, which ends with ctx.
func enter(ctx context.Context, h *netlab.Host) *host {
	in := &host{calls: make(chan func()), done: make(chan struct{})}
	go func() {
		defer close(in.done)
		h.Do(func() error { //nolint:errcheck // do reports that the thread is gone
			for {
				select {
				case call := <-in.calls:
					call()
				case <-ctx.Done():
					return nil
				}
			}
		})
	}()
	return in
}

// do runs f on the thread. f must not block.
func (h *host) do(f func() error) error {
	result := make(chan error, 1)
	select {
	case h.calls <- func() { result <- f() }:
		return <-result
	case <-h.done:
		return netlab.ErrClosed
	}
}

// dial connects from the host. Before the dialer binds its socket, a socket of the host takes over the descriptor.
func (h *host) dial(ctx context.Context, protocol string, port int, to netip.AddrPort) (net.Conn, error) {
	dialer, domain, kind := net.Dialer{LocalAddr: &net.UDPAddr{Port: port}, KeepAlive: -1}, unix.AF_INET6, unix.SOCK_DGRAM
	if to.Addr().Is4() {
		domain = unix.AF_INET
	}
	if protocol == scenario.TCP {
		dialer.LocalAddr, kind = &net.TCPAddr{Port: port}, unix.SOCK_STREAM
	}
	number := 0
	if protocol == scenario.ICMP { // a ping socket has the system calls of a UDP socket
		protocol = scenario.UDP
		number = map[int]int{unix.AF_INET: unix.IPPROTO_ICMP, unix.AF_INET6: unix.IPPROTO_ICMPV6}[domain]
	}
	dialer.Control = func(_, _ string, raw syscall.RawConn) error {
		return h.do(func() error {
			own, err := unix.Socket(domain, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, number)
			if err != nil {
				return err
			}
			controlErr := raw.Control(func(fd uintptr) { err = unix.Dup3(own, int(fd), unix.O_CLOEXEC) })
			return errors.Join(controlErr, err, unix.Close(own))
		})
	}
	return dialer.DialContext(ctx, protocol, to.String())
}

type service struct {
	protocol string
	port     uint16
}

// services returns the TCP and UDP ports of the flows to an endpoint.
func (t *traffic) services(e scenario.Endpoint) map[service]bool {
	services := make(map[service]bool)
	for _, p := range t.probes {
		if p.To.Name == e.Name && p.Echoed() {
			services[service{p.Protocol, p.Port}] = true
		}
	}
	return services
}

// serve has the endpoint echo payloads on its ports until ctx ends.
func (t *traffic) serve(ctx context.Context, e scenario.Endpoint) error {
	addrs := valid(e.Local)
	if e.Member() || e.Attached() { // these hosts get their addresses later, and have no others in the mesh
		addrs = []netip.Addr{netip.IPv4Unspecified()}
	}
	return t.hosts[e.Name].do(func() (err error) {
		for s := range t.services(e) {
			for _, addr := range addrs {
				err = errors.Join(err, t.listen(ctx, e.Name, s.protocol, netip.AddrPortFrom(addr, s.port)))
			}
		}
		return err
	})
}

func (t *traffic) listen(ctx context.Context, at, protocol string, address netip.AddrPort) error {
	if protocol == scenario.TCP {
		listener, err := net.ListenTCP(protocol, net.TCPAddrFromAddrPort(address))
		if err == nil {
			go t.serveTCP(ctx, at, listener)
		}
		return err
	}
	conn, err := net.ListenUDP(protocol, net.UDPAddrFromAddrPort(address))
	if err == nil {
		go t.serveUDP(ctx, at, conn)
	}
	return err
}

func (t *traffic) serveTCP(ctx context.Context, at string, listener *net.TCPListener) {
	context.AfterFunc(ctx, func() { listener.Close() }) //nolint:errcheck // it ends the loop
	for {
		conn, err := listener.AcceptTCP()
		if err != nil {
			return
		}
		conn.SetLinger(0) //nolint:errcheck // a lingering socket only keeps its namespace for longer
		go func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			for lines := bufio.NewReaderSize(conn, 128); ; {
				line, err := lines.ReadBytes('\n')
				if err != nil {
					return
				}
				t.received(at, conn.RemoteAddr().(*net.TCPAddr).AddrPort(), line, func(b []byte) { conn.Write(b) }) //nolint:errcheck // the sender misses the echo
			}
		}()
	}
}

func (t *traffic) serveUDP(ctx context.Context, at string, conn *net.UDPConn) {
	context.AfterFunc(ctx, func() { conn.Close() }) //nolint:errcheck // it ends the loop
	for buffer := make([]byte, 128); ; {
		n, from, err := conn.ReadFromUDPAddrPort(buffer)
		if err != nil {
			return
		}
		t.received(at, from, buffer[:n], func(b []byte) { conn.WriteToUDPAddrPort(b, from) }) //nolint:errcheck // the sender misses the echo
	}
}

// tap reads all packets of a host's uplink, if it has one, until ctx ends.
func (t *traffic) tap(ctx context.Context, spec netlab.HostSpec) error {
	if spec.Name == providerHost || !slices.ContainsFunc(spec.Interfaces, func(i netlab.Iface) bool { return i.Net == wan }) {
		return nil
	}
	return t.hosts[spec.Name].do(func() error {
		link, err := net.InterfaceByName(uplink)
		if err != nil {
			return err
		}
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		file := os.NewFile(uintptr(fd), "tap")
		context.AfterFunc(ctx, func() { file.Close() }) //nolint:errcheck // it ends the loop
		go func() {
			for buffer := make([]byte, 2048); ; {
				n, err := file.Read(buffer)
				if err != nil {
					return
				}
				t.tapped(spec.Name, buffer[:n])
			}
		}()
		all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: link.Index})
	})
}
