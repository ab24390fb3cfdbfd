package core_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// fakeLAN has the hosts 192.168.20.1 and 2001:db8:20::5, which echo on port 7 and refuse other ports.
type fakeLAN struct {
	echo    map[string]string // loopback addresses, by network
	dialled sync.Map
}

func newFakeLAN(t *testing.T) *fakeLAN {
	tcp, errTCP := net.Listen("tcp", "127.0.0.1:0")
	udp, errUDP := net.ListenPacket("udp", "127.0.0.1:0")
	if err := errors.Join(errTCP, errUDP); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = tcp.Close(), udp.Close() })
	go func() {
		for conn, err := tcp.Accept(); err == nil; conn, err = tcp.Accept() {
			go func() { _, _ = io.Copy(conn, conn); _ = conn.Close() }()
		}
	}()
	go func() {
		b := make([]byte, 100)
		for n, from, err := udp.ReadFrom(b); err == nil; n, from, err = udp.ReadFrom(b) {
			_, _ = udp.WriteTo(b[:n], from)
		}
	}()
	return &fakeLAN{echo: map[string]string{"tcp": tcp.Addr().String(), "udp": udp.LocalAddr().String()}}
}

func (l *fakeLAN) dial(ctx context.Context, network, address string) (net.Conn, error) {
	l.dialled.Store(address, true)
	switch host, port, _ := net.SplitHostPort(address); {
	case host != "192.168.20.1" && host != "2001:db8:20::5":
		return nil, syscall.EHOSTUNREACH
	case port != "7":
		return nil, syscall.ECONNREFUSED
	}
	return new(net.Dialer).DialContext(ctx, network, l.echo[network])
}

// echoes sends two messages over a new connection, and expects them back. The connection ends with the test.
func echoes(ctx context.Context, t *testing.T, from *core.Mesh, network, address string) (net.Conn, error) {
	conn, err := from.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = conn.Close() })
	deadline, _ := ctx.Deadline()
	_ = conn.SetDeadline(deadline)
	for _, want := range []string{"one", "two"} {
		got := make([]byte, len(want))
		if _, err = io.WriteString(conn, want); err == nil {
			_, err = io.ReadFull(conn, got)
		}
		if string(got) != want {
			return conn, fmt.Errorf("got %q: %w", got, err)
		}
	}
	return conn, nil
}

func TestProxyLAN(t *testing.T) {
	ctx := testwait.Context(t)
	gateway := mustOpen(t,
		core.Config{Store: mustInit(t, "lan", "192.168.20.0/24", "192.168.21.0/24", "2001:db8:20::/64"), LocalAddrs: loopback})
	if err := gateway.Trust().SetPolicy("deny from site:client to any tcp 22\ndeny from site:client to any udp 22"); err != nil {
		t.Fatal(err)
	}
	client := mustOpen(t, core.Config{Store: mustJoin(t, gateway, "client", "10.99.0.1/32", "192.168.30.0/24"), LocalAddrs: loopback})
	lan := newFakeLAN(t)
	stop, err := gateway.ProxyLAN(mustPrefixes(t, "192.168.20.0/24", "2001:db8:20::/64"), lan.dial)
	if err := errors.Join(err, gateway.WaitReachable(ctx, "10.99.0.1"), client.WaitReachable(ctx, "192.168.20.1")); err != nil {
		t.Fatal(err)
	}
	if _, err := gateway.ProxyLAN(nil, lan.dial); err == nil {
		t.Error("a second proxy was accepted")
	}

	for _, tc := range []struct {
		network, address string
		want             error
	}{
		{"tcp", "192.168.20.1:7", nil}, // also the stack's own source address
		{"udp", "192.168.20.1:7", nil},
		{"tcp", "[2001:db8:20::5]:7", nil},
		{"udp", "[2001:db8:20::5]:7", nil},
		{"tcp", "192.168.20.1:9", syscall.ECONNREFUSED},
		{"udp", "192.168.20.1:9", syscall.ECONNREFUSED},
		{"tcp", "192.168.20.2:7", syscall.EHOSTUNREACH},
		{"tcp", "192.168.21.2:7", syscall.EHOSTUNREACH},
		{"tcp", "lan:7", syscall.ECONNREFUSED},
	} {
		if _, err := echoes(ctx, t, client, tc.network, tc.address); !errors.Is(err, tc.want) {
			t.Errorf("%s %s: got %v, want %v", tc.network, tc.address, err, tc.want)
		}
	}

	for _, network := range []string{"tcp", "udp"} {
		denied, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		_, _ = echoes(denied, t, client, network, "192.168.20.1:22")
		cancel()
	}
	open, err := echoes(ctx, t, client, "tcp", "192.168.20.1:7") // arrives after the denied packets
	if err != nil {
		t.Fatal(err)
	}
	if source := open.LocalAddr().(*net.TCPAddr).IP.String(); source != "10.99.0.1" {
		t.Errorf("source address %s, want the client's own and not that of a host in its LAN", source)
	}
	for _, address := range []string{"192.168.20.1:22", "192.168.21.2:7", net.JoinHostPort(gateway.Addrs()[0].String(), "7")} {
		if _, dialled := lan.dialled.Load(address); dialled {
			t.Errorf("the proxy dialled %s, which the ACL denies or which it does not serve", address)
		}
	}

	stop()
	if _, err := open.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("open connection after stop: %v, want a reset", err)
	}
	if _, err := echoes(ctx, t, client, "tcp", "[2001:db8:20::5]:7"); err == nil {
		t.Error("a new connection works after stop")
	}
}
