//go:build integration

package meshlab_test

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// campus is two sites whose gateways have one network card each, inside of the LAN that they announce. The
// router between them lets gateways speak to each other, and nobody else:
//
//	h1 .9 ─┐                                          ┌─ .9 h2
//	       ├─ 10.20.1.0/24 ─ .254 router .254 ─ 10.20.2.0/24 ─┤
//	gw1 .1 ┘                                          └ .1 gw2
func campus() (netlab.Topology, []meshlab.Gateway) {
	var t netlab.Topology
	var gateways []meshlab.Gateway
	router := netlab.HostSpec{Name: "router", Forward: true, Firewall: `table inet campus {
 chain forward {
  type filter hook forward priority 0; policy drop;
  ip saddr { 10.20.1.1-10.20.1.8, 10.20.2.1-10.20.2.8 } ip daddr { 10.20.1.1-10.20.1.8, 10.20.2.1-10.20.2.8 } accept
  ip6 saddr { fd20:1::1-fd20:1::8, fd20:2::1-fd20:2::8 } ip6 daddr { fd20:1::1-fd20:1::8, fd20:2::1-fd20:2::8 } accept
 }
}
`}
	for n := 1; n <= 2; n++ {
		at := func(host int) []netip.Prefix {
			return []netip.Prefix{
				netip.MustParsePrefix(fmt.Sprintf("10.20.%d.%d/24", n, host)),
				netip.MustParsePrefix(fmt.Sprintf("fd20:%d::%x/64", n, host)),
			}
		}
		lan := fmt.Sprintf("lan%d", n)
		prefixes := []netip.Prefix{at(0)[0], at(0)[1]}
		t.Nets = append(t.Nets, netlab.Net{Name: lan, Prefixes: prefixes})
		add := func(name string, host, gateway int) {
			h := netlab.HostSpec{Name: name, Interfaces: []netlab.Iface{{Net: lan, Name: "eth0", Addrs: at(host)}}}
			for _, g := range at(gateway) {
				h.Gateways = append(h.Gateways, g.Addr())
			}
			t.Hosts = append(t.Hosts, h)
		}
		add(fmt.Sprintf("gw%d", n), 1, 254)
		add(fmt.Sprintf("gw%db", n), 2, 254)
		add(fmt.Sprintf("h%d", n), 9, 1)
		router.Interfaces = append(router.Interfaces, netlab.Iface{Net: lan, Name: fmt.Sprintf("eth%d", n), Addrs: at(254)})
		gateways = append(gateways, meshlab.Gateway{Host: fmt.Sprintf("gw%d", n), Site: fmt.Sprint(n), Prefixes: prefixes})
	}
	t.Hosts = append(t.Hosts, router)
	for n := range t.Hosts {
		t.Hosts[n].Sysctls = map[string]string{
			"net.ipv4.conf.all.rp_filter": "1", "net.ipv4.conf.default.rp_filter": "1", // strict, as some distributions have it
			// While a gateway does not know the other site yet, it tells hosts that the router is nearer.
			"net.ipv4.conf.all.accept_redirects": "0", "net.ipv6.conf.all.accept_redirects": "0",
		}
		if t.Hosts[n].Name != "router" {
			t.Hosts[n].Sysctls["net.ipv4.conf.eth0.accept_redirects"] = "0"
			t.Hosts[n].Sysctls["net.ipv6.conf.eth0.accept_redirects"] = "0"
		}
	}
	return t, gateways
}

// second adds another gateway to a LAN of the campus.
func second(t *testing.T, lab *meshlab.Lab, gateways []meshlab.Gateway, n int) {
	t.Helper()
	g := gateways[n-1]
	ticket, err := lab.Ticket(testwait.Context(t), "gw1", g, "--gateway", g.Host+"b")
	if err != nil {
		t.Fatal(err)
	}
	g.Host += "b"
	if _, err := lab.Join(testwait.Context(t), g.Host, ticket); err != nil {
		t.Fatal(err)
	}
	if err := lab.Run(testwait.Context(t), g.Host); err != nil {
		t.Fatal(err)
	}
}

// othersUp waits until each of these gateways reaches all others.
func othersUp(t *testing.T, lab *meshlab.Lab, hosts ...string) {
	t.Helper()
	testwait.Until(t, func() error {
		for _, h := range hosts {
			s := mustStatus(t, lab, h)
			for _, p := range s.Peers {
				if p.State != core.PeerUp {
					return fmt.Errorf("%s: %s is %s; warnings %q", h, p.Gateway, p.State, s.Warnings)
				}
			}
		}
		return nil
	})
}

func TestGatewaysInsideTheLANsThatTheyAnnounce(t *testing.T) {
	t.Parallel()
	topology, gateways := campus()
	lab := newLab(t, topology)
	mustRun(t, lab, "gw2", "sh", "-ec", "ip link add docker0 type bridge; ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up")
	netlabtest.Snapshots(t, lab.World(), "gw1")
	if err := lab.Up(testwait.Context(t), "acme", gateways); err != nil {
		t.Fatal(err)
	}
	hosts := netlab.PingOptions{Hosts: []string{"h1", "h2"}}
	mustBeFull(t, lab, hosts)
	mustBeFull(t, lab, netlab.PingOptions{Hosts: hosts.Hosts, IPv6: true})
	// The router lets the mesh pass and nothing else, so this goes through it.
	mustRun(t, lab, "h1", "ping", "-c1", "-w120", "10.20.2.1")
	mustRun(t, lab, "gw1", "ping", "-c1", "-w120", "10.20.2.1")

	// The router gets another address.
	mustRun(t, lab, "router", "sh", "-ec", "ip addr del 10.20.1.254/24 dev eth1; ip addr add 10.20.1.253/24 dev eth1")
	mustRun(t, lab, "gw1", "ip", "route", "replace", "default", "via", "10.20.1.253")
	mustBeFull(t, lab, hosts)
	mustSend(t, lab, "gw1", "10.20.2.1", "via 10.20.1.253 dev eth0")

	if err := lab.Kill("gw1"); err != nil {
		t.Fatal(err)
	}
	// From here on it relays for nobody: gw1b below would not notice what it lacks.
	conf := lab.World().Host("gw1").Dir() + "/meshd.yaml"
	if err := lab.World().Host("gw1").WriteFile("meshd.yaml", []byte("relay: off\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := lab.Run(testwait.Context(t), "gw1", "--config", conf); err != nil {
		t.Fatal(err)
	}
	mustBeFull(t, lab, hosts)

	mustRun(t, lab, "router", "ip", "addr", "add", "10.20.1.254/24", "dev", "eth1") // for gw1b, and for how it was
	mustRun(t, lab, "gw1", "ip", "route", "replace", "default", "via", "10.20.1.254")
	// A gateway without a route to the other site says what it needs.
	mustRun(t, lab, "gw1b", "sh", "-ec", "ip route del default; ip -6 addr flush dev eth0 scope global")
	second(t, lab, gateways, 1)
	testwait.Until(t, func() error {
		warnings := mustStatus(t, lab, "gw1b").Warnings
		for _, w := range warnings {
			if _, fix, ok := strings.Cut(w, "no other route of this host leads there; fix: "); ok {
				mustRun(t, lab, "gw1b", "sh", "-ec", strings.Replace(fix, "ROUTER", "10.20.1.254", 1))
				return nil
			}
		}
		return fmt.Errorf("warnings %q", warnings)
	})
	othersUp(t, lab, "gw1b")
	mustRun(t, lab, "gw1b", "ip", "route", "add", "default", "via", "10.20.1.254")
	second(t, lab, gateways, 2)
	othersUp(t, lab, "gw1", "gw2", "gw1b", "gw2b")
	// One of them moves.
	mustRun(t, lab, "gw2b", "sh", "-ec", "ip addr del 10.20.2.2/24 dev eth0; ip addr add 10.20.2.3/24 dev eth0; ip route add default via 10.20.2.254; ip -6 addr flush dev eth0 scope global")
	testwait.Until(t, func() error {
		for _, p := range mustStatus(t, lab, "gw1").Peers {
			if p.Gateway == "gw2b" && p.State == core.PeerUp && p.Path.String() == "10.20.2.3:17946" {
				return nil
			}
		}
		return errors.New("gw1 has not found gw2b again")
	})
	if err := lab.Uninstall(testwait.Context(t), "gw1"); err != nil {
		t.Error(err)
	}
}
