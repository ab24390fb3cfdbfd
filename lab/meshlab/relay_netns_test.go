//go:build integration

package meshlab_test

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// behindRelays is two sites behind routers that give each destination another port, so that their gateways never find each
// other, and two with public addresses, which may relay:
//
//	h1 ─ gw1 ─ r1 ┐             ┌ gw3 ─ h3
//	              ├ 192.0.2.0/24 ┤
//	h2 ─ gw2 ─ r2 ┘             └ gw4 ─ h4
func behindRelays() (netlab.Topology, []meshlab.Gateway) {
	p, a := netip.MustParsePrefix, netip.MustParseAddr
	iface := func(net, name, addr string) netlab.Iface {
		return netlab.Iface{Net: net, Name: name, Addrs: []netip.Prefix{p(addr)}}
	}
	t := netlab.Topology{Nets: []netlab.Net{{Name: "wan", Prefixes: []netip.Prefix{p("192.0.2.0/24")}}}}
	var gateways []meshlab.Gateway
	for _, n := range []int{3, 4, 1, 2} { // the first makes the tickets
		lan := fmt.Sprintf("192.168.%d.", n)
		gw := netlab.HostSpec{Name: fmt.Sprintf("gw%d", n)}
		if n > 2 {
			gw.Interfaces = []netlab.Iface{iface("wan", "wan0", fmt.Sprintf("192.0.2.%d/24", n))}
		} else {
			home := fmt.Sprintf("home%d", n)
			t.Nets = append(t.Nets, netlab.Net{Name: home, Prefixes: []netip.Prefix{p(fmt.Sprintf("172.16.%d.0/24", n))}})
			gw.Interfaces = []netlab.Iface{iface(home, "wan0", fmt.Sprintf("172.16.%d.2/24", n))}
			gw.Gateways = []netip.Addr{a(fmt.Sprintf("172.16.%d.1", n))}
			t.Hosts = append(t.Hosts, netlab.HostSpec{
				Name: fmt.Sprintf("r%d", n), Forward: true, NAT: []netlab.NAT{{Out: "wan0", Ports: netlab.RandomPorts}},
				Interfaces: []netlab.Iface{iface(home, "home0", fmt.Sprintf("172.16.%d.1/24", n)), iface("wan", "wan0", fmt.Sprintf("192.0.2.1%d/24", n))},
			})
		}
		gw.Interfaces = append(gw.Interfaces, iface("lan"+lan[8:9], "lan0", lan+"1/24"))
		t.Nets = append(t.Nets, netlab.Net{Name: "lan" + lan[8:9], Prefixes: []netip.Prefix{p(lan + "0/24")}})
		t.Hosts = append(t.Hosts, gw, netlab.HostSpec{
			Name: fmt.Sprintf("h%d", n), Interfaces: []netlab.Iface{iface("lan"+lan[8:9], "eth0", lan+"9/24")}, Gateways: []netip.Addr{a(lan + "1")},
		})
		gateways = append(gateways, meshlab.Gateway{Host: gw.Name, Site: fmt.Sprint(n), Prefixes: []netip.Prefix{p(lan + "0/24")}})
	}
	return t, gateways
}

// relayOf is the gateway through which one reaches another.
func relayOf(t *testing.T, lab *meshlab.Lab, from, to string) string {
	t.Helper()
	s, err := lab.Status(testwait.Context(t), from)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range s.Peers {
		if p.Gateway == to && p.State == core.PeerUp {
			return p.Relay
		}
	}
	return ""
}

func TestSitesBehindSymmetricNATsUseRelays(t *testing.T) {
	t.Parallel()
	topology, gateways := behindRelays()
	lab := newLab(t, topology)
	if err := lab.Up(testwait.Context(t), "acme", gateways[:1]); err != nil {
		t.Fatal(err)
	}
	for i, g := range gateways[1:] {
		var more []string
		if i == 0 {
			more = []string{"--relay"}
		}
		if err := lab.Add(testwait.Context(t), gateways[0].Host, g, more...); err != nil {
			t.Fatal(err)
		}
	}
	mustBeFull(t, lab, netlab.PingOptions{})
	// One TCP connection sends full-size segments while the relay in use is killed.
	transfer, err := lab.World().StartCopy(within(t, testLimit), netlab.CopyOptions{From: "h1", To: "h2", Rate: 2 << 20})
	if err != nil {
		t.Fatal(err)
	}
	relays := func(gateway string) error {
		s, err := lab.Status(testwait.Context(t), gateway[:2]+gateway[3:])
		for _, r := range s.Self.Relaying {
			if r.Bytes > 1<<20 {
				return nil
			}
		}
		return fmt.Errorf("%s relays %+v, %w", gateway, s.Self.Relaying, err)
	}
	var first string
	testwait.Until(t, func() error {
		if first = relayOf(t, lab, "gw1", "gw-2"); first == "" {
			return errors.New("no relay between the gateways behind NATs")
		}
		return relays(first)
	})
	if err := lab.Kill(first[:2] + first[3:]); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, func() error {
		now := relayOf(t, lab, "gw1", "gw-2")
		if now == "" || now == first {
			return fmt.Errorf("the relay is %q", now)
		}
		return relays(now)
	})
	if _, err := transfer.Finish(); err != nil {
		t.Error(err)
	}
}

// The router before gw1 stops passing the flow of the gateway's port, probes included.
func TestStuckFlowIsReplacedByAnotherSourcePort(t *testing.T) {
	t.Parallel()
	topology, gateways := behindRelays()
	lab := newLab(t, topology)
	if err := lab.Up(testwait.Context(t), "acme", []meshlab.Gateway{gateways[0], gateways[2]}); err != nil { // gw3, gw1
		t.Fatal(err)
	}
	hosts := netlab.PingOptions{Hosts: []string{"h1", "h3"}}
	mustBeFull(t, lab, hosts)
	mustRun(t, lab, "r1", "nft", "table inet stuck { chain c { type filter hook forward priority filter; iifname home0 udp sport 17946 drop; }; }")
	mustBeFull(t, lab, hosts)
	if err := lab.Stop(testwait.Context(t), "gw1"); err != nil {
		t.Fatal(err)
	}
	if err := lab.Run(testwait.Context(t), "gw1"); err != nil {
		t.Fatal(err)
	}
	mustBeFull(t, lab, hosts)
}
