//go:build integration

package netlab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/internal/emulation/natbox/natboxtest"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// natWorld is a home network behind a router with NAT, and two servers outside, one of which has a route
// to the home network through the router:
//
//	inside 192.168.1.10 ── .1 home 203.0.113.7 ──┬── server 203.0.113.20
//	                                             └── intruder 203.0.113.66 (192.168.1.0/24 via .7)
func natWorld(nat NAT) Topology {
	return Topology{
		Nets: []Net{
			{Name: "home", Prefixes: prefixes("192.168.1.0/24", "fd01::/64")},
			{Name: "internet", Prefixes: prefixes("203.0.113.0/24", "2001:db8:1::/64")},
		},
		Hosts: []HostSpec{
			{Name: "inside", Interfaces: []Iface{{Net: "home", Name: "eth0", Addrs: prefixes("192.168.1.10/24", "fd01::10/64")}},
				Gateways: []netip.Addr{netip.MustParseAddr("192.168.1.1"), netip.MustParseAddr("fd01::1")}},
			{Name: "home", Forward: true, NAT: []NAT{nat}, Interfaces: []Iface{
				{Net: "home", Name: "lan0", Addrs: prefixes("192.168.1.1/24", "fd01::1/64")},
				{Net: "internet", Name: "wan0", Addrs: prefixes("203.0.113.7/24", "2001:db8:1::7/64")}}},
			{Name: "server", Interfaces: []Iface{{Net: "internet", Name: "eth0", Addrs: prefixes("203.0.113.20/24", "2001:db8:1::20/64")}},
				Routes: []Route{{netip.MustParsePrefix("fd01::/64"), netip.MustParseAddr("2001:db8:1::7")}}},
			{Name: "intruder", Interfaces: []Iface{{Net: "internet", Name: "eth0", Addrs: prefixes("203.0.113.66/24", "2001:db8:1::66/64")}},
				Routes: []Route{
					{netip.MustParsePrefix("192.168.1.0/24"), netip.MustParseAddr("203.0.113.7")},
					{netip.MustParsePrefix("fd01::/64"), netip.MustParseAddr("2001:db8:1::7")},
				}},
		},
	}
}

func TestNATLetsOutAndNotIn(t *testing.T) {
	t.Parallel()
	for _, nat := range []NAT{{Out: "wan0"}, {Out: "wan0", Kind: &natbox.Options{Filtering: natbox.EndpointIndependent}}} {
		t.Run(nat.String(), func(t *testing.T) { checkOutAndNotIn(t, nat) })
	}
}

func checkOutAndNotIn(t *testing.T, nat NAT) {
	t.Helper()
	w := mustStart(t, natWorld(nat))
	if err := w.CheckTCP(t.Context(), "inside", "server", netip.Addr{}, 100<<10); err != nil {
		t.Error(err)
	}
	for _, to := range []netip.Addr{w.Host("server").Addr(), w.Host("server").Addr6()} {
		if _, err := w.Host("inside").Ping(t.Context(), to); err != nil {
			t.Error(err)
		}
	}
	if _, err := w.Host("intruder").Ping(t.Context(), netip.MustParseAddr("203.0.113.7")); err != nil {
		t.Errorf("the router itself: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	rtts, err := w.Host("intruder").pingMany(ctx, []netip.Addr{w.Host("inside").Addr()})
	if err != nil || rtts[0] >= 0 {
		t.Errorf("intruder reaches inside over IPv4: %v, %v", rtts, err)
	}
	ctx, cancel = context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	rtts, err = w.Host("intruder").pingMany(ctx, []netip.Addr{w.Host("inside").Addr6()})
	if err != nil || rtts[0] >= 0 {
		t.Errorf("intruder reaches inside over IPv6: %v, %v", rtts, err)
	}
}

func TestNATMapsPortsAsDeclared(t *testing.T) {
	t.Parallel()
	for _, ports := range []PortMapping{KeepPorts, RandomPorts} {
		t.Run(ports.String(), func(t *testing.T) {
			w := mustStart(t, natWorld(NAT{Out: "wan0", Ports: ports}))
			var seen []netip.AddrPort
			client, err := w.Host("inside").ListenPacket(t.Context(), "udp4", "192.168.1.10:4000")
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			for _, name := range []string{"server", "intruder", "server"} {
				seen = append(seen, mustReceiveFrom(t, w.Host(name), client.WriteTo))
			}
			for _, s := range seen {
				if s.Addr() != netip.MustParseAddr("203.0.113.7") {
					t.Errorf("seen from %v, want the address of the router", s)
				}
			}
			changed := slices.ContainsFunc(seen, func(s netip.AddrPort) bool { return s.Port() != 4000 })
			if changed != (ports == RandomPorts) {
				t.Errorf("seen from %v with %v", seen, ports)
			}
			if one := seen[0] == seen[1] && seen[1] == seen[2]; one != (ports == KeepPorts) {
				t.Errorf("seen from %v with %v", seen, ports)
			}
		})
	}
}

// mustReceiveFrom lets a new socket on the host receive one datagram and returns where it came from.
func mustReceiveFrom(t *testing.T, h *Host, send func([]byte, net.Addr) (int, error)) netip.AddrPort {
	t.Helper()
	server, err := h.ListenPacket(t.Context(), "udp4", netip.AddrPortFrom(h.Addr(), 0).String())
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	if _, err := send([]byte("hello"), server.LocalAddr()); err != nil {
		t.Fatal(err)
	}
	if err := server.SetReadDeadline(time.Now().Add(testwait.Deadline)); err != nil {
		t.Fatal(err)
	}
	_, from, err := server.ReadFrom(make([]byte, 100))
	if err != nil {
		t.Fatal(err)
	}
	return from.(*net.UDPAddr).AddrPort()
}

// Two hosts of a LAN behind one or more NATs, and two outside:
//
//	a .10, neighbour .11 ── 192.168.1.0/24 ── .1 nat1 .2 ── 100.64.0.0/24 ── .1 nat0 203.0.113.7 ──┬── b 203.0.113.20
//	                                                                                               └── c 203.0.113.66
func nested(nats []natbox.Options) Topology {
	t := Topology{Nets: []Net{{Name: "internet", Prefixes: prefixes("203.0.113.0/24")}}, Hosts: []HostSpec{
		{Name: "b", Interfaces: []Iface{{Net: "internet", Name: "eth0", Addrs: prefixes("203.0.113.20/24")}}},
		{Name: "c", Interfaces: []Iface{{Net: "internet", Name: "eth0", Addrs: prefixes("203.0.113.66/24")}}},
	}}
	outer, address, gateways := "internet", "203.0.113.7/24", []netip.Addr(nil)
	for i := range nats {
		lan := Net{Name: fmt.Sprintf("lan%d", i), Prefixes: prefixes("192.168.1.0/24")}
		if i < len(nats)-1 {
			lan.Prefixes = prefixes(fmt.Sprintf("100.64.%d.0/24", i))
		}
		p := lan.Prefixes[0]
		router := netip.PrefixFrom(p.Addr().Next(), p.Bits())
		t.Nets = append(t.Nets, lan)
		t.Hosts = append(t.Hosts, HostSpec{
			Name: fmt.Sprintf("nat%d", i), Forward: true, Gateways: gateways, NAT: []NAT{{Out: "wan0", Kind: &nats[i]}},
			Interfaces: []Iface{
				{Net: outer, Name: "wan0", Addrs: prefixes(address)}, {Net: lan.Name, Name: "lan0", Addrs: []netip.Prefix{router}},
			},
		})
		outer, address, gateways = lan.Name, netip.PrefixFrom(router.Addr().Next(), p.Bits()).String(), []netip.Addr{router.Addr()}
	}
	for i, name := range []string{"a", "neighbour"} {
		t.Hosts = append(t.Hosts, HostSpec{Name: name, Gateways: gateways, Interfaces: []Iface{
			{Net: outer, Name: "eth0", Addrs: prefixes(fmt.Sprintf("192.168.1.%d/24", 10+i))},
		}})
	}
	return t
}

func TestNATsBehaveAsTheirKind(t *testing.T) {
	t.Parallel()
	natboxtest.Run(t, func(t *testing.T, nats []natbox.Options) func(string, uint16) net.PacketConn {
		w := mustStart(t, nested(nats))
		return func(host string, port uint16) net.PacketConn { return mustListen(t, w.Host(host), port) }
	})
}

// mustListen opens a UDP socket on a host.
func mustListen(t *testing.T, h *Host, port uint16) net.PacketConn {
	t.Helper()
	c, err := h.ListenPacket(t.Context(), "udp4", netip.AddrPortFrom(h.Addr(), port).String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func mustSend(t *testing.T, from, to net.PacketConn, text string) {
	t.Helper()
	if _, err := from.WriteTo([]byte(text), to.LocalAddr()); err != nil {
		t.Fatal(err)
	}
}

func mustRead(t *testing.T, c net.PacketConn, want string) netip.AddrPort {
	t.Helper()
	b := make([]byte, 1<<16)
	if err := c.SetReadDeadline(time.Now().Add(testwait.Deadline)); err != nil {
		t.Fatal(err)
	}
	n, from, err := c.ReadFrom(b)
	if err != nil || string(b[:n]) != want {
		t.Fatalf("got %d bytes, %v; want %d", n, err, len(want))
	}
	return from.(*net.UDPAddr).AddrPort()
}

// RFC 4787, REQ-13 and REQ-14: who is behind two NATs learns what fits through both, and fragments pass. Then the routers
// lose power.
func TestNestedNATsCarryErrorsAndFragments(t *testing.T) {
	t.Parallel()
	topology := nested([]natbox.Options{{}, {Ports: natbox.ChangePorts}})
	topology.Host("nat0").Interfaces[0].MTU = 1300
	w := mustStart(t, topology)
	out, err := w.Host("a").Run(t.Context(), "ping", "-c1", "-W120", "-Mdo", "-s1300", w.Host("b").Addr().String())
	if err == nil || !strings.Contains(out, "mtu = 1300") {
		t.Errorf("ping that is too long: %v\n%s\nwithout %q", err, out, "mtu = 1300")
	}
	if err := w.CheckTCP(t.Context(), "a", "b", netip.Addr{}, 100<<10); err != nil {
		t.Error(err)
	}
	a, b := mustListen(t, w.Host("a"), 4000), mustListen(t, w.Host("b"), 4000)
	long := strings.Repeat("fragments ", 500)
	mustSend(t, a, b, long)
	before := mustRead(t, b, long)
	w.Host("nat1").RestartNAT()
	mustSend(t, a, b, "again")
	if after := mustRead(t, b, "again"); after == before {
		t.Errorf("seen as %v before and after the restart", after)
	}
}

func TestFirewallLetsNoUDPOut(t *testing.T) {
	t.Parallel()
	topology := nested([]natbox.Options{{}})
	topology.Host("nat0").Firewall = WithoutUDP("wan0")
	w := mustStart(t, topology)
	a, b, c := mustListen(t, w.Host("a"), 4000), mustListen(t, w.Host("b"), 4000), mustListen(t, w.Host("c"), 4000)
	mustSend(t, a, b, "forwarded")
	if _, err := mustListen(t, w.Host("nat0"), 4000).WriteTo(nil, b.LocalAddr()); !errors.Is(err, os.ErrPermission) {
		t.Errorf("the router's own datagram: %v, want %v", err, os.ErrPermission)
	}
	mustSend(t, c, b, "from outside")
	mustRead(t, b, "from outside") // and nothing before it
	if err := w.CheckTCP(t.Context(), "a", "b", netip.Addr{}, 1000); err != nil {
		t.Error(err)
	}
}
