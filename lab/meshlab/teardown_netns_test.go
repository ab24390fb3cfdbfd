//go:build integration

package meshlab_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// mutedConn is the UDP socket of a program, which sends nothing after the program was killed.
type mutedConn struct {
	net.PacketConn
	killed *atomic.Bool
}

func (c mutedConn) WriteTo(b []byte, to net.Addr) (int, error) {
	if c.killed.Load() {
		return len(b), nil
	}
	return c.PacketConn.WriteTo(b, to)
}

// startProgram runs a member of this process on a host.
func startProgram(t *testing.T, h *netlab.Host, cfg meshnet.Config) (g *meshnet.Gateway, kill func()) {
	t.Helper()
	killed := new(atomic.Bool)
	cfg.Overlay.LocalAddrs = func() []netip.Addr { return []netip.Addr{h.Addr()} }
	cfg.Overlay.ListenPacket = func(ctx context.Context, port uint16) (net.PacketConn, error) {
		conn, err := h.ListenPacket(ctx, "udp4", netip.AddrPortFrom(h.Addr(), port).String())
		return mutedConn{conn, killed}, err
	}
	g, err := meshnet.Start(testwait.Context(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	kill = func() {
		killed.Store(true)
		_ = g.Close() // nothing is delivered
	}
	t.Cleanup(kill)
	return g, kill
}

// hostEnds opens connections in both directions between a program and the hosts of zurich, and returns their ends at those hosts.
func hostEnds(t *testing.T, lab *meshlab.Lab, g *meshnet.Gateway, lan string) (ends []net.Conn) {
	t.Helper()
	connect := func(l net.Listener, err error, dial func(context.Context, string, string) (net.Conn, error), host string) (client, server net.Conn) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		address := net.JoinHostPort(host, fmt.Sprint(l.Addr().(*net.TCPAddr).Port))
		testwait.Until(t, func() (err error) {
			client, err = dial(testwait.Context(t), "tcp", address)
			return err
		})
		if server, err = l.Accept(); err != nil {
			t.Fatal(err)
		}
		return client, server
	}
	for name, addresses := range map[string][]string{"nas": {lan + ".5", "fd01::5"}, "zurich": {lan + ".1", "fd01::1"}} {
		h := lab.World().Host(name)
		for i, address := range addresses {
			l, err := h.Listen(t.Context(), "tcp", "[::]:0")
			_, inbound := connect(l, err, g.DialContext, address)
			l, err = g.Listen("tcp", ":0")
			outbound, _ := connect(l, err, h.Dial, g.Addrs()[1-i].String())
			ends = append(ends, inbound, outbound)
		}
	}
	for _, c := range ends {
		t.Cleanup(func() { c.Close() })
		if err := c.(*net.TCPConn).SetKeepAlive(false); err != nil { // a keep-alive would find the end by itself
			t.Fatal(err)
		}
	}
	return ends
}

func mustEnd(t *testing.T, event string, conns []net.Conn) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for _, c := range conns {
		_ = c.SetReadDeadline(deadline)
		if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("after the %s, the connection from %v to %v has not ended: %v", event, c.LocalAddr(), c.RemoteAddr(), err)
		}
	}
}

func mustStay(t *testing.T, conns []net.Conn) {
	t.Helper()
	for _, c := range conns {
		if _, err := c.Write([]byte{1}); err != nil {
			t.Errorf("a connection of a running program has ended: %v", err)
		}
	}
}

// The two programs run on lima, which has no gateway. make e2e-embed has programs that die and stay away.
//
//	nas .5 ─ 192.168.1.0/24, fd01::/64 ─ zurich ─ 203.0.113.0/24 ─ lima
func TestHostsLearnThatTheRunOfAProgramHasEnded(t *testing.T) {
	t.Parallel()
	for name, site := range map[string]struct{ lan, config string }{
		"routed with an ACL":    {"192.168.1", "acl: ['deny from any to any udp 9']"},
		"mapped and translated": {"10.200.1", "map: {192.168.1.0/24: 10.200.1.0/24}\nsnat: true"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			lab := newLab(t, lanTopology(
				lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}},
				lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima"}}))
			mustRun(t, lab, "zurich", "ip", "address", "add", "fd01::1/64", "dev", "lan0", "nodad")
			mustRun(t, lab, "nas", "sh", "-ec", "ip address add fd01::5/64 dev eth0 nodad; ip route add ::/0 via fd01::1")
			mustEnrol(t, lab, "zurich", "zurich", site.lan+".0/24 fd01::/64", site.config)
			join := func(name, address string) meshnet.Config {
				ticket, err := lab.Ticket(t.Context(), "zurich", meshlab.Gateway{Site: name, Prefixes: []netip.Prefix{netip.MustParsePrefix(address)}})
				if err != nil {
					t.Fatal(err)
				}
				return meshnet.Config{Ticket: ticket, Store: new(core.MemStore)}
			}
			lima, cfg := lab.World().Host("lima"), join("app", "10.99.0.1/32")
			other, _ := startProgram(t, lima, join("other", "10.99.0.2/32"))
			unaffected := hostEnds(t, lab, other, site.lan)

			g, kill := startProgram(t, lima, cfg)
			first := hostEnds(t, lab, g, site.lan)
			kill()
			g, kill = startProgram(t, lima, cfg)
			second := hostEnds(t, lab, g, site.lan)
			mustEnd(t, "restart", first)
			mustStay(t, second)

			kill()
			mustRun(t, lab, "zurich", meshd, "remove", "app", "--yes")
			mustEnd(t, "removal", second)
			mustStay(t, unaffected)
		})
	}
}

// The gateway keeps the records of leaves in memory, so after its restart only conntrack tells of the dead leaf.
func TestRestartedGatewayResetsTheConnectionsOfALeafThatHasDied(t *testing.T) {
	t.Parallel()
	lab := newLab(t, lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima"}}))
	mustRun(t, lab, "zurich", "ip", "address", "add", "fd01::1/64", "dev", "lan0", "nodad")
	mustRun(t, lab, "nas", "sh", "-ec", "ip address add fd01::5/64 dev eth0 nodad; ip route add ::/0 via fd01::1")
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24 fd01::/64", "")
	ticket, err := lab.Ticket(t.Context(), "zurich", meshlab.Gateway{Site: "app"}, "--leaf", "--uses", "2", "--pool", "10.99.0.0/24")
	if err != nil {
		t.Fatal(err)
	}
	living, _ := startProgram(t, lab.World().Host("lima"), meshnet.Config{Ticket: ticket})
	unaffected := hostEnds(t, lab, living, "192.168.1")
	dying, kill := startProgram(t, lab.World().Host("lima"), meshnet.Config{Ticket: ticket})
	orphaned := hostEnds(t, lab, dying, "192.168.1")

	if err := lab.Stop(testwait.Context(t), "zurich"); err != nil {
		t.Fatal(err)
	}
	kill()
	if err := lab.Run(testwait.Context(t), "zurich"); err != nil {
		t.Fatal(err)
	}
	for _, c := range orphaned {
		testwait.True(t, "the connection of the dead leaf has ended", func() bool {
			_ = c.SetReadDeadline(time.Now().Add(time.Second))
			_, err := c.Read(make([]byte, 1))
			return err != nil && !errors.Is(err, os.ErrDeadlineExceeded)
		})
	}
	mustStay(t, unaffected)
}
