//go:build integration

package meshlab_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// singles are three machines at three clouds, each a gateway for itself alone: with an
// address on its loopback interface and pods behind a bridge.
//
//	a 198.18.0.1 ──┐            a 192.168.77.1  10.128.1.0/24
//	b 198.18.0.2 ──┼ underlay   b 192.168.77.2  10.128.2.0/24
//	c 198.18.0.3 ──┘            c 192.168.77.3  10.128.3.0/24
func singles() (t netlab.Topology, gateways []meshlab.Gateway) {
	underlay := netip.MustParsePrefix("198.18.0.0/24")
	t.Nets = []netlab.Net{{Name: "underlay", Prefixes: []netip.Prefix{underlay}}}
	for i, name := range []string{"a", "b", "c"} {
		at := netip.AddrFrom4([4]byte{198, 18, 0, byte(i + 1)})
		t.Hosts = append(t.Hosts, netlab.HostSpec{Name: name, Interfaces: []netlab.Iface{
			{Net: "underlay", Name: "eth0", Addrs: []netip.Prefix{netip.PrefixFrom(at, 24)}},
		}})
		own := netip.AddrFrom4([4]byte{192, 168, 77, byte(i + 1)})
		gateways = append(gateways, meshlab.Gateway{Host: name, Site: name, Prefixes: []netip.Prefix{netip.PrefixFrom(own, 32)}})
	}
	return t, gateways
}

func TestSingleMachinesReachEachOtherAndTheirPods(t *testing.T) {
	t.Parallel()
	topology, gateways := singles()
	lab := newLab(t, topology)
	for i, g := range gateways {
		mustRun(t, lab, g.Host, "ip", "address", "add", g.Prefixes[0].String(), "dev", "lo")
		mustRun(t, lab, g.Host, "ip", "link", "add", "pmpods0", "type", "bridge")
		mustRun(t, lab, g.Host, "ip", "address", "add", fmt.Sprintf("10.128.%d.1/24", i+1), "dev", "pmpods0")
		mustRun(t, lab, g.Host, "ip", "link", "set", "pmpods0", "up")
		mustRun(t, lab, g.Host, "ip", "route", "add", "unreachable", "10.128.0.0/14", "metric", "2050")
	}
	if err := lab.Up(testwait.Context(t), "singles", gateways); err != nil {
		t.Fatal(err)
	}
	for i, g := range gateways {
		mustMeshd(t, lab, "a", "", "grants", "add", "--state", lab.StateDir("a"), "gw-"+g.Site, fmt.Sprintf("10.128.%d.0/24", i+1))
	}
	testwait.Until(t, func() error {
		for i, g := range gateways {
			for j, o := range gateways {
				if i == j {
					continue
				}
				// A node speaks by its own address, not by that of its bridge.
				route, err := lab.World().Host(g.Host).Run(t.Context(), "ip", "route", "get", fmt.Sprintf("10.128.%d.1", j+1))
				if want := "dev pm0 src " + g.Prefixes[0].Addr().String(); !strings.Contains(route, want) {
					return fmt.Errorf("%s to the pods of %s: %s, %w", g.Host, o.Host, route, err)
				}
				for _, pair := range [][2]string{
					{g.Prefixes[0].Addr().String(), o.Prefixes[0].Addr().String()},
					{fmt.Sprintf("10.128.%d.1", i+1), fmt.Sprintf("10.128.%d.1", j+1)},
				} {
					if _, err := lab.World().Host(g.Host).Run(t.Context(), "ping", "-n", "-c", "1", "-W", "1", "-M", "do", "-s", "1392", "-I", pair[0], pair[1]); err != nil {
						return err
					}
				}
			}
		}
		return nil
	})
	for _, g := range gateways {
		for _, w := range mustStatus(t, lab, g.Host).Warnings {
			t.Errorf("%s warns: %s", g.Host, w)
		}
	}
}
