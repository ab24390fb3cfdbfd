//go:build integration

package meshlab_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Site 10 has two gateways, gw10 and gw11, and a container runs on each, behind a
// bridge that masquerades. So is whatever the LAN sends, as tutorials have it.
func newPairWithContainers() netlab.Topology {
	t := netlab.Reference()
	t.Hosts = append(t.Hosts, netlab.HostSpec{Name: "gw11", Interfaces: []netlab.Iface{
		{Net: "underlay", Name: "eth0", Addrs: []netip.Prefix{netip.MustParsePrefix("10.4.0.99/16")}},
		{Net: "lan10", Name: "eth1", Addrs: []netip.Prefix{netip.MustParsePrefix("192.168.10.2/24")}},
	}})
	for _, c := range []struct{ gateway, box string }{{"gw10", "box10"}, {"gw11", "box11"}} {
		t.Nets = append(t.Nets, netlab.Net{Name: c.box, Prefixes: []netip.Prefix{netip.MustParsePrefix("172.17.0.0/16")}})
		g := t.Host(c.gateway)
		g.Interfaces = append(g.Interfaces, netlab.Iface{Net: c.box, Name: "docker0", Addrs: []netip.Prefix{netip.MustParsePrefix("172.17.0.1/16")}})
		g.Forward = true
		g.Firewall = `table ip nat {
	chain POSTROUTING {
		type nat hook postrouting priority srcnat; policy accept;
		ip saddr 172.17.0.0/16 oifname != "docker0" masquerade
		ip saddr 192.168.10.0/24 masquerade
	}
}
`
		t.Hosts = append(t.Hosts, netlab.HostSpec{
			Name: c.box, Gateways: []netip.Addr{netip.MustParseAddr("172.17.0.1")},
			Interfaces: []netlab.Iface{{Net: c.box, Name: "eth0", Addrs: []netip.Prefix{netip.MustParsePrefix("172.17.0.2/16")}}},
		})
	}
	return t
}

// announce says with which priority a gateway of site 10 announces the LAN.
func announce(t *testing.T, lab *meshlab.Lab, host string, priority int) (config string) {
	t.Helper()
	h := lab.World().Host(host)
	text := fmt.Sprintf("announce:\n  - prefix: 192.168.10.0/24\n    priority: %d\n", priority)
	if err := h.WriteFile("meshd.yaml", []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return h.Dir() + "/meshd.yaml"
}

func TestContainersOfBothGatewaysOfAPairReachOtherSites(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	topology := newPairWithContainers()
	lab := newLab(t, topology)
	gateways := meshlab.ReferenceGateways(topology)
	if _, err := lab.Init(testwait.Context(t), "acme", gateways[0]); err != nil {
		t.Fatal(err)
	}
	if err := lab.Run(testwait.Context(t), "gw10", "--config", announce(t, lab, "gw10", 10)); err != nil {
		t.Fatal(err)
	}
	if err := lab.Add(testwait.Context(t), "gw10", gateways[1]); err != nil {
		t.Fatal(err)
	}
	node := netip.MustParseAddr("192.168.20.101")
	answers := func(from string) {
		t.Helper()
		if _, err := lab.World().Host(from).Ping(testwait.Context(t), node); err != nil {
			t.Fatalf("node01 does not answer: %v", err)
		}
	}
	answers("box10") // while its gateway is the only one of the site

	second := gateways[0]
	second.Host = "gw11"
	ticket, err := lab.Ticket(testwait.Context(t), "gw10", second)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := lab.Join(testwait.Context(t), "gw11", ticket); err != nil {
		t.Fatal(err)
	}
	if err := lab.Run(testwait.Context(t), "gw11", "--config", announce(t, lab, "gw11", 20)); err != nil {
		t.Fatal(err)
	}
	if err := lab.Add(testwait.Context(t), "gw10", gateways[2]); err != nil {
		t.Fatal(err)
	}
	mustBeFull(t, lab, netlab.PingOptions{Hosts: netlab.ReferenceHosts()})

	mustReach := func(activeGateway string) {
		t.Helper()
		testwait.Until(t, func() error {
			routes := mustStatus(t, lab, "gw20").Routes
			if slices.ContainsFunc(routes, func(r core.RouteStatus) bool {
				return r.Prefix == gateways[0].Prefixes[0] && r.Gateway == activeGateway
			}) {
				return nil
			}
			return fmt.Errorf("%s is not active for the LAN: %+v", activeGateway, routes)
		})
		for _, from := range []string{"box10", "box11", "gw10", "gw11"} {
			answers(from)
			if err := lab.World().CheckTCP(testwait.Context(t), from, "node01", node, 1<<20); err != nil {
				t.Errorf("while %s is active for the LAN, tcp from %s: %v", activeGateway, from, err)
			}
		}
	}
	mustReach("gw-10")
	lasting := newConversation(t, lab, "box11", "node01", node)
	lasting()
	announce(t, lab, "gw11", 0)
	if err := lab.Reload("gw11"); err != nil {
		t.Fatal(err)
	}
	mustReach("gw-10-2")
	lasting()
	mustDropSpoofedSource(t, lab, "gw30", netip.MustParseAddr("192.168.10.2"), "node01", node)

	for range 3 { // the first may come just before the gateway looks anyway
		mustRun(t, lab, "gw10", "nft", "flush", "ruleset")
		took := testwait.Until(t, func() error {
			tables := strings.Fields(mustRun(t, lab, "gw10", "nft", "list", "tables"))
			if slices.Contains(tables, "planetmesh-pm0") {
				return nil
			}
			return errors.New("no table of ours: " + strings.Join(tables, " "))
		})
		testwait.Budget(t, "repair of the table", took, 5*time.Second)
	}
}

// newConversation opens a TCP connection. What it returns says something there and
// waits for the answer.
func newConversation(t *testing.T, lab *meshlab.Lab, from, to string, addr netip.Addr) func() {
	t.Helper()
	l, err := lab.World().Host(to).Listen(testwait.Context(t), "tcp", netip.AddrPortFrom(addr, 7000).String())
	if err != nil {
		t.Fatal(err)
	}
	var echo sync.WaitGroup // ends with the connection, or with l
	t.Cleanup(func() { _ = l.Close(); echo.Wait() })
	echo.Go(func() {
		if c, err := l.Accept(); err == nil {
			_, _ = io.Copy(c, c)
			_ = c.Close()
		}
	})
	c, err := lab.World().Host(from).Dial(testwait.Context(t), "tcp", netip.AddrPortFrom(addr, 7000).String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return func() {
		t.Helper()
		if err := c.SetDeadline(time.Now().Add(testwait.Deadline)); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Write([]byte("still there?")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(c, make([]byte, len("still there?"))); err != nil {
			t.Fatalf("the connection from %s to %s broke: %v", from, to, err)
		}
	}
}

// mustDropSpoofedSource lets a gateway send with an address of another site's gateway: only
// what it sends with its own arrives.
func mustDropSpoofedSource(t *testing.T, lab *meshlab.Lab, from string, claimed netip.Addr, to string, addr netip.Addr) {
	t.Helper()
	receiver, err := lab.World().Host(to).ListenPacket(testwait.Context(t), "udp", netip.AddrPortFrom(addr, 7001).String())
	if err != nil {
		t.Fatal(err)
	}
	defer receiver.Close()
	mustRun(t, lab, from, "ip", "addr", "add", claimed.String()+"/32", "dev", "lo")
	defer mustRun(t, lab, from, "ip", "addr", "del", claimed.String()+"/32", "dev", "lo")
	own := lab.World().Host(from).Spec().Interfaces[1].Addrs[0].Addr()
	for _, source := range []netip.Addr{claimed, own} { // one after the other on the same path
		c, err := lab.World().Host(from).ListenPacket(testwait.Context(t), "udp", netip.AddrPortFrom(source, 7001).String())
		if err != nil {
			t.Fatal(err)
		}
		_, err = c.WriteTo([]byte(source.String()), net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, 7001)))
		_ = c.Close()
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := receiver.SetReadDeadline(time.Now().Add(testwait.Deadline)); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 100)
	n, _, err := receiver.ReadFrom(b)
	if err != nil || string(b[:n]) != own.String() {
		t.Errorf("first arrived %q, %v, want only what %s sends with %v", b[:n], err, from, own)
	}
}
