//go:build linux

package core_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// TestSocketsBehaveLikeThoseOfTheKernel runs each scenario on loopback and between two gateways, over IPv4 and IPv6,
// and compares what it notes.
func TestSocketsBehaveLikeThoseOfTheKernel(t *testing.T) {
	a := mustOpen(t, core.Config{Store: mustInit(t, "a", "10.1.0.1/32"), LocalAddrs: loopback})
	b := mustOpen(t, core.Config{Store: mustJoin(t, a, "b", "10.2.0.1/32"), LocalAddrs: loopback})
	mustReach(t, a, b)
	for _, family := range []struct{ name, loopback, mesh string }{
		{"4", "127.0.0.1", "10.1.0.1"},
		{"6", "::1", a.Status().Self.Overlay.String()},
	} {
		for name, scenario := range socketScenarios {
			t.Run("IPv"+family.name+"/"+name, func(t *testing.T) {
				kernel := &socketRun{t: t, server: hostNet{}, client: hostNet{}, host: family.loopback, family: family.name}
				mesh := &socketRun{t: t, server: a, client: b, host: family.mesh, family: family.name}
				scenario(kernel)
				scenario(mesh)
				if diff := cmp.Diff(kernel.notes, mesh.notes); diff != "" || len(mesh.notes) == 0 {
					t.Errorf("-kernel +mesh\n%s", diff)
				}
			})
		}
	}
}

var socketScenarios = map[string]func(*socketRun){
	"addresses": func(r *socketRun) {
		client, server, l := r.connect()
		check := func() {
			r.note(client.LocalAddr().String() == server.RemoteAddr().String(), client.RemoteAddr().String() == l.Addr().String(),
				server.LocalAddr().String() == l.Addr().String(), client.LocalAddr().Network(), fmt.Sprintf("%T %T", server.RemoteAddr(), l.Addr()))
		}
		check()
		r.note(client.SetLinger(0), client.Close())
		r.note(server.Read(make([]byte, 1)))
		r.note(server.Close(), l.Close())
		check()
	},
	"reset before accept": func(r *socketRun) {
		l := r.listen()
		client := r.dial("tcp", l.Addr()).(tcpSocket)
		r.note(client.SetLinger(0), client.Close())
		server := r.accept(l)
		r.note(server.RemoteAddr().String() == client.LocalAddr().String())
		r.note(server.Read(make([]byte, 1)))
	},
	"close with unread data": func(r *socketRun) {
		client, server, _ := r.connect()
		r.note(client.Write([]byte("xy")))
		r.note(server.Read(make([]byte, 1)))
		r.note(server.Close())
		r.note(client.Read(make([]byte, 1)))
		r.note(client.Read(make([]byte, 1)))
		r.note(client.Write([]byte("x")))
		r.note(client.CloseWrite(), client.Close())
	},
	"write after the peer closed": func(r *socketRun) {
		client, server, _ := r.connect()
		r.note(server.Close())
		r.note(client.Read(make([]byte, 1)))
		r.note(writeUntilError(client))
		r.note(client.Read(make([]byte, 1)))
	},
	"half-close": func(r *socketRun) {
		client, server, _ := r.connect()
		r.note(client.Write([]byte("request")))
		r.note(client.CloseWrite())
		r.note(client.Write([]byte("x")))
		r.note(io.ReadAll(server))
		r.note(server.Write([]byte("response")))
		r.note(server.Close())
		r.note(io.ReadAll(client))
	},
	"close for reading": func(r *socketRun) {
		client, server, _ := r.connect()
		r.note(client.Write([]byte("xy")))
		r.note(server.Read(make([]byte, 1)))
		r.note(server.CloseRead())
		r.note(server.Write([]byte("response")))
		r.note(server.CloseWrite())
		r.note(io.ReadAll(server))
		r.note(io.ReadAll(client))
	},
	"close delivers": func(r *socketRun) {
		client, server, _ := r.connect()
		var writing sync.WaitGroup
		writing.Go(func() {
			_, _ = client.Write(make([]byte, 2<<20)) // the reader counts
			_ = client.Close()
		})
		r.note(io.Copy(io.Discard, server))
		writing.Wait()
	},
	"use after close": func(r *socketRun) {
		client, _, l := r.connect()
		r.note(client.Close(), client.Close(), client.CloseRead(), client.CloseWrite(), l.Close(), l.Close())
		r.note(client.Read(make([]byte, 1)))
		r.note(client.Read(nil))
		r.note(client.Write([]byte("x")))
		r.note(client.SetDeadline(time.Time{}), errors.Is(l.SetDeadline(time.Time{}), net.ErrClosed))
		r.setOptions(client)
		r.note(l.Accept())
	},
	"close wakes all calls": func(r *socketRun) {
		client, _, l := r.connect()
		packets := r.listenPacket()
		r.note(client.SetWriteBuffer(4096))
		calls := []func() error{
			func() error { _, err := client.Read(make([]byte, 1)); return err },
			func() error { return writeUntilError(client) },
			func() error { _, err := l.Accept(); return err },
			func() error { _, _, err := packets.ReadFrom(make([]byte, 1)); return err },
		}
		results := make([]error, 2*len(calls))
		var waiting sync.WaitGroup
		for i := range results {
			waiting.Go(func() { results[i] = calls[i/2]() })
		}
		r.note(client.Close(), l.Close(), packets.Close())
		waiting.Wait()
		for _, err := range results {
			r.note(err)
		}
	},
	"empty buffers": func(r *socketRun) {
		client, _, _ := r.connect()
		r.note(client.Read(nil))
		r.note(client.Write(nil))
	},
	"concurrent writes are whole": func(r *socketRun) {
		const writers, size = 4, 256 << 10
		client, server, _ := r.connect()
		r.note(client.SetWriteBuffer(64 << 10))
		var writing sync.WaitGroup
		for i := range byte(writers) {
			writing.Go(func() { _, _ = client.Write(bytes.Repeat([]byte{i}, size)) }) // the reader counts
		}
		for range writers {
			b := make([]byte, size)
			r.note(io.ReadFull(server, b))
			r.note(bytes.Count(b, b[:1]))
		}
		writing.Wait()
	},
	"deadlines": func(r *socketRun) {
		client, server, l := r.connect()
		r.note(server.Write([]byte("xy")))
		r.note(client.Read(make([]byte, 1)))
		r.note(client.SetDeadline(time.Unix(1, 0)))
		r.note(client.Read(make([]byte, 1))) // although there is data
		r.note(client.Write([]byte("x")))
		r.note(client.SetDeadline(time.Time{}))
		r.note(client.Read(make([]byte, 1)))
		time.AfterFunc(time.Millisecond, func() { _ = client.SetReadDeadline(time.Now()) })
		r.note(client.Read(make([]byte, 1)))
		r.note(client.SetWriteDeadline(time.Now().Add(20*time.Millisecond)), writeUntilError(client))
		r.note(client.SetLinger(0), l.SetDeadline(time.Now().Add(time.Millisecond)))
		r.note(l.Accept())
	},
	"options": func(r *socketRun) {
		client, server, _ := r.connect()
		r.setOptions(client)
		r.setOptions(server)
		r.note(client.Write([]byte("x")))
		r.note(server.Read(make([]byte, 1)))
	},
	"listen again": func(r *socketRun) {
		client, server, l := r.connect()
		wildcard := ":" + strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
		r.note(errorOf(r.server.Listen("tcp", l.Addr().String())), errorOf(r.server.Listen("tcp", wildcard)))
		r.note(l.Close(), errorOf(r.client.DialContext(r.t.Context(), "tcp", l.Addr().String())))
		r.note(errorOf(r.server.Listen("tcp", l.Addr().String()))) // beside an established connection
		r.note(server.Close())
		r.note(client.Read(make([]byte, 1)))
		r.note(client.Close(), errorOf(r.server.Listen("tcp", l.Addr().String()))) // beside one in TIME_WAIT
	},
	"listener closes before accept": func(r *socketRun) {
		l := r.listen()
		client := r.dial("tcp", l.Addr())
		r.note(l.Close())
		r.note(client.Read(make([]byte, 1)))
	},
	"dial itself": func(r *socketRun) {
		l := r.listen()
		r.note(errorOf(r.server.DialContext(r.t.Context(), "tcp", l.Addr().String())))
		r.note(errorOf(r.server.DialContext(r.t.Context(), "tcp"+r.family, fmt.Sprint(map[string]string{"4": "0.0.0.0:", "6": "[::]:"}[r.family], l.Addr().(*net.TCPAddr).Port))))
	},
	"bad arguments": func(r *socketRun) {
		address := r.listen().Addr().String()
		cancelled, cancel := context.WithCancel(r.t.Context())
		cancel()
		r.note(errorOf(r.client.DialContext(cancelled, "tcp", address)))
		r.note(errorOf(r.client.DialContext(r.t.Context(), "sctp", address)))
		r.note(errorOf(r.client.DialContext(r.t.Context(), map[string]string{"4": "tcp6", "6": "tcp4"}[r.family], address)))
		r.note(errorOf(r.client.DialContext(r.t.Context(), "tcp", r.host)))
		r.note(errorOf(r.server.Listen("tcp", net.JoinHostPort(r.host, "65536"))))
		r.note(errorOf(r.server.Listen("tcp", "192.0.2.77:0")), errorOf(r.server.ListenPacket("udp", "192.0.2.77:0")))
	},
	"datagram sizes": func(r *socketRun) {
		server := r.listenPacket()
		client := r.dial("udp", server.LocalAddr())
		for _, size := range []int{0, 1, 1400, 9000, 65507, 65508, 65527, 65528, 70000} {
			n, err := client.Write(make([]byte, size))
			if r.note(size, n, err); err == nil {
				n, from, err := server.ReadFrom(make([]byte, 70000))
				r.note(n, fmt.Sprint(from) == client.LocalAddr().String(), fmt.Sprintf("%T", from), err)
			}
		}
	},
	"datagrams are cut off": func(r *socketRun) {
		server := r.listenPacket()
		client := r.dial("udp", server.LocalAddr())
		for _, room := range []int{3, 0, 100} {
			r.note(client.Write([]byte("datagram")))
			n, from, err := server.ReadFrom(make([]byte, room))
			r.note(n, from != nil, err)
		}
	},
	"datagram to a closed port": func(r *socketRun) {
		server := r.listenPacket()
		client := r.dial("udp", server.LocalAddr())
		r.note(server.Close())
		r.note(client.Write([]byte("x")))
		r.note(client.Read(make([]byte, 1)))
		r.note(errorOf(r.server.ListenPacket("udp", server.LocalAddr().String())))
	},
	"datagram sockets": func(r *socketRun) {
		server := r.listenPacket()
		client := r.dial("udp", server.LocalAddr()).(udpSocket)
		r.note(errorOf(r.server.ListenPacket("udp", server.LocalAddr().String())), server.RemoteAddr(), server.SetReadBuffer(1<<20), server.SetWriteBuffer(1<<20))
		r.note(client.WriteTo([]byte("x"), server.LocalAddr()))
		r.note(server.Write([]byte("x")))
		r.note(server.WriteTo([]byte("x"), &net.UnixAddr{Name: "x"}))
		r.note(server.WriteToUDPAddrPort([]byte("x"), netip.AddrPortFrom(netip.MustParseAddr(r.host), 0)))
		r.note(client.Write([]byte("question")))
		n, from, err := server.ReadFromUDPAddrPort(make([]byte, 100))
		r.note(n, err)
		r.note(server.WriteToUDPAddrPort([]byte("answer"), from))
		r.note(client.Read(make([]byte, 100)))
		r.note(server.SetDeadline(time.Now()))
		r.note(server.ReadFrom(make([]byte, 1)))
		r.note(server.WriteToUDPAddrPort([]byte("x"), from))
		r.note(server.Close(), server.Close())
		r.note(server.ReadFrom(make([]byte, 1)))
	},
}

// The methods of package net's types that programs look for.
type (
	tcpSocket interface {
		net.Conn
		CloseRead() error
		CloseWrite() error
		SetKeepAlive(bool) error
		SetKeepAliveConfig(net.KeepAliveConfig) error
		SetKeepAlivePeriod(time.Duration) error
		SetLinger(int) error
		SetNoDelay(bool) error
		SetReadBuffer(int) error
		SetWriteBuffer(int) error
	}
	udpSocket interface {
		net.Conn
		net.PacketConn
		ReadFromUDPAddrPort([]byte) (int, netip.AddrPort, error)
		WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
		SetReadBuffer(int) error
		SetWriteBuffer(int) error
	}
	tcpListener interface {
		net.Listener
		SetDeadline(time.Time) error
	}
)

// socketNet is a Mesh or hostNet.
type socketNet interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
	Listen(network, address string) (net.Listener, error)
	ListenPacket(network, address string) (net.PacketConn, error)
}

type hostNet struct{}

func (hostNet) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, address)
}
func (hostNet) Listen(network, address string) (net.Listener, error) {
	return net.Listen(network, address)
}
func (hostNet) ListenPacket(network, address string) (net.PacketConn, error) {
	return net.ListenPacket(network, address)
}

// socketRun is one run of a scenario. Its sockets end with the test, and time out rather than hang.
type socketRun struct {
	t              *testing.T
	server, client socketNet
	host, family   string // of the server
	notes          []string
}

func (r *socketRun) note(results ...any) {
	for i, result := range results {
		if err, ok := result.(error); ok {
			results[i] = classify(err)
		}
	}
	r.notes = append(r.notes, fmt.Sprintln(results...))
}

// classify lists what a program can find out about an error.
func classify(err error) string {
	text := fmt.Sprintf("%T", err)
	if op, ok := errors.AsType[*net.OpError](err); ok {
		text += fmt.Sprint(" ", op.Op, " ", op.Net, " timeout=", op.Timeout())
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		text += " " + errno.Error()
	}
	for _, target := range []error{io.EOF, net.ErrClosed, net.ErrWriteToConnected, os.ErrDeadlineExceeded, context.Canceled, context.DeadlineExceeded} {
		if errors.Is(err, target) {
			text += " is " + target.Error()
		}
	}
	_, call := errors.AsType[*os.SyscallError](err)
	_, address := errors.AsType[*net.AddrError](err)
	return fmt.Sprint(text, " syscall=", call, " address=", address)
}

func (r *socketRun) keep(socket interface {
	io.Closer
	SetDeadline(time.Time) error
},
) {
	r.t.Cleanup(func() { _ = socket.Close() })
	_ = socket.SetDeadline(time.Now().Add(testwait.Deadline))
}

func (r *socketRun) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *socketRun) listen() tcpListener {
	l, err := r.server.Listen("tcp", net.JoinHostPort(r.host, "0"))
	r.must(err)
	r.keep(l.(tcpListener))
	return l.(tcpListener)
}

func (r *socketRun) listenPacket() udpSocket {
	c, err := r.server.ListenPacket("udp", net.JoinHostPort(r.host, "0"))
	r.must(err)
	r.keep(c)
	return c.(udpSocket)
}

func (r *socketRun) dial(network string, to net.Addr) net.Conn {
	c, err := r.client.DialContext(r.t.Context(), network, to.String())
	r.must(err)
	r.keep(c)
	return c
}

func (r *socketRun) accept(l net.Listener) tcpSocket {
	c, err := l.Accept()
	r.must(err)
	r.keep(c)
	return c.(tcpSocket)
}

func (r *socketRun) connect() (client, server tcpSocket, l tcpListener) {
	l = r.listen()
	return r.dial("tcp", l.Addr()).(tcpSocket), r.accept(l), l
}

func (r *socketRun) setOptions(c tcpSocket) {
	r.note(c.SetKeepAlive(false), c.SetKeepAlive(true), c.SetKeepAlivePeriod(time.Millisecond), c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: -1, Count: 3}),
		c.SetLinger(1), c.SetLinger(-1), c.SetNoDelay(false), c.SetReadBuffer(0), c.SetReadBuffer(1<<30), c.SetWriteBuffer(0), c.SetWriteBuffer(1<<30))
}

func writeUntilError(c net.Conn) error {
	for b := make([]byte, 32<<10); ; {
		if _, err := c.Write(b); err != nil {
			return err
		}
	}
}

// errorOf returns the error of a call that makes a socket, and closes the socket.
func errorOf(socket io.Closer, err error) error {
	if err != nil {
		return err
	}
	return socket.Close()
}
