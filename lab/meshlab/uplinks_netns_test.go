//go:build integration

package meshlab_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// uplinks is a site with three providers, each of which takes packets from its own addresses only and translates them,
// and a site on the WAN behind them, which makes the tickets:
//
//	           ┌ wan1 198.51.100.2 ─ pa ┐
//	h1 ─ gw1 ──┼ wan2 203.0.113.2  ─ pb ┼─ 192.0.2.0/24 ─ gw2 ─ h2
//	           └ ppp0 100.70.0.2   ─ pc ┘
func uplinks() (netlab.Topology, []meshlab.Gateway) {
	p, a := netip.MustParsePrefix, netip.MustParseAddr
	iface := func(net, name, addr string) netlab.Iface {
		return netlab.Iface{Net: net, Name: name, Addrs: []netip.Prefix{p(addr)}}
	}
	t := netlab.Topology{Nets: []netlab.Net{{Name: "wan", Prefixes: []netip.Prefix{p("192.0.2.0/24")}}}}
	gw1 := netlab.HostSpec{Name: "gw1"}
	gw2 := netlab.HostSpec{Name: "gw2", Interfaces: []netlab.Iface{iface("wan", "wan0", "192.0.2.2/24")}}
	for _, provider := range []struct{ name, link, network, own string }{
		{"pa", "wan1", "198.51.100.", "192.0.2.11"}, {"pb", "wan2", "203.0.113.", "192.0.2.12"}, {"pc", "ppp0", "100.70.0.", "192.0.2.13"},
	} {
		line := p(provider.network + "0/24")
		t.Nets = append(t.Nets, netlab.Net{Name: provider.name, Prefixes: []netip.Prefix{line}})
		gw1.Interfaces = append(gw1.Interfaces, iface(provider.name, provider.link, provider.network+"2/24"))
		t.Hosts = append(t.Hosts, netlab.HostSpec{
			Name: provider.name, Forward: true, NAT: []netlab.NAT{{Out: "wan0"}},
			Interfaces: []netlab.Iface{iface(provider.name, "cust", provider.network+"1/24"), iface("wan", "wan0", provider.own+"/24")},
			// A link without next hops: who is at its other end answers for everybody.
			Sysctls: map[string]string{"net.ipv4.conf.all.rp_filter": "1", "net.ipv4.conf.cust.proxy_arp": "1"},
		})
	}
	gw1.Gateways = []netip.Addr{a("198.51.100.1")}
	var gateways []meshlab.Gateway
	for n, gw := range []*netlab.HostSpec{&gw1, &gw2} {
		lan, network := []string{"lan1", "lan2"}[n], []string{"192.168.1.", "192.168.2."}[n]
		t.Nets = append(t.Nets, netlab.Net{Name: lan, Prefixes: []netip.Prefix{p(network + "0/24")}})
		gw.Interfaces = append(gw.Interfaces, iface(lan, "lan0", network+"1/24"))
		t.Hosts = append(t.Hosts, *gw, netlab.HostSpec{
			Name: []string{"h1", "h2"}[n], Interfaces: []netlab.Iface{iface(lan, "eth0", network+"9/24")}, Gateways: []netip.Addr{a(network + "1")},
		})
		gateways = append(gateways, meshlab.Gateway{Host: gw.Name, Site: gw.Name[2:], Prefixes: []netip.Prefix{p(network + "0/24")}})
	}
	slices.Reverse(gateways)
	return t, gateways
}

func TestUplinkFailoverUsesEveryKindOfUplink(t *testing.T) {
	t.Parallel()
	topology, gateways := uplinks()
	lab := newLab(t, topology)
	if err := lab.Up(testwait.Context(t), "acme", gateways); err != nil {
		t.Fatal(err)
	}
	mustBeFull(t, lab, netlab.PingOptions{})
	mustUseUplink := func(want string) {
		t.Helper()
		mustSend(t, lab, "gw1", "192.0.2.2", want)
		mustBeFull(t, lab, netlab.PingOptions{})
		mustSend(t, lab, "gw1", "192.0.2.2", want)
	}
	// One table for each uplink, and what comes from its address goes there.
	mustRun(t, lab, "gw1", "sh", "-ec", "ip route add default via 203.0.113.1 table 2; ip rule add from 203.0.113.2 lookup 2")
	mustRun(t, lab, "pa", "sysctl", "-qw", "net.ipv4.ip_forward=0")
	mustUseUplink("via 203.0.113.1 dev wan2")
	// A link without next hop, as that of a modem.
	mustRun(t, lab, "gw1", "sh", "-ec", "ip route add default dev ppp0 metric 200; ip rule del from 203.0.113.2 lookup 2")
	mustRun(t, lab, "pb", "sysctl", "-qw", "net.ipv4.ip_forward=0")
	mustUseUplink("dev ppp0")
	// The backup uplink fails, and the route that the host prefers is back.
	mustRun(t, lab, "pa", "sysctl", "-qw", "net.ipv4.ip_forward=1")
	mustRun(t, lab, "pc", "sysctl", "-qw", "net.ipv4.ip_forward=0")
	mustUseUplink("dev wan1")
}

// mustSend waits until packets of the mesh from a gateway to addr take this route.
func mustSend(t *testing.T, lab *meshlab.Lab, host, addr, want string) {
	t.Helper()
	testwait.Until(t, func() error {
		if route := mustRun(t, lab, host, "ip", "route", "get", addr, "ipproto", "udp", "sport", "17946"); !strings.Contains(route, want) {
			return fmt.Errorf("packets of the mesh go %s, want %s", route, want)
		}
		return nil
	})
}
