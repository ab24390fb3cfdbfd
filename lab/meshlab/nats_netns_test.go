//go:build integration

package meshlab_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// hidden are gateways behind NATs of their own, the outermost first, in the order in which they join. The first one has a
// public address.
var hidden = []struct {
	host string
	nats []natbox.Options
}{
	{"public", nil},
	{"open", []natbox.Options{{Filtering: natbox.EndpointIndependent}}},
	{"restricted", []natbox.Options{{}}},
	{"symmetric", []natbox.Options{{Mapping: natbox.AddressAndPortDependent}}},
	{"double", []natbox.Options{{}, {}}},
}

// homes is one LAN for each of them:
//
//	gateway .2 ── 192.168.N.0/24 ── .1 NAT ── (100.64.N.0/24 ── .1 NAT) ── 203.0.113.N ── internet
func homes() (netlab.Topology, []meshlab.Gateway) {
	p := netip.MustParsePrefix
	t := netlab.Topology{Nets: []netlab.Net{{Name: "internet", Prefixes: []netip.Prefix{p("203.0.113.0/24")}}}}
	var gateways []meshlab.Gateway
	for i, h := range hidden {
		n := i + 1
		outer, address, next := "internet", p(fmt.Sprintf("203.0.113.%d/24", n)), []netip.Addr(nil)
		for level, kind := range h.nats {
			lan := p(fmt.Sprintf("192.168.%d.0/24", n))
			if level < len(h.nats)-1 {
				lan = p(fmt.Sprintf("100.64.%d.0/24", n))
			}
			name, router := fmt.Sprintf("%s-nat%d", h.host, level), lan.Addr().Next()
			t.Nets = append(t.Nets, netlab.Net{Name: name, Prefixes: []netip.Prefix{lan}})
			t.Hosts = append(t.Hosts, netlab.HostSpec{
				Name: name, Forward: true, Gateways: next, NAT: []netlab.NAT{{Out: "wan0", Kind: &kind}},
				Interfaces: []netlab.Iface{
					{Net: outer, Name: "wan0", Addrs: []netip.Prefix{address}},
					{Net: name, Name: "lan0", Addrs: []netip.Prefix{netip.PrefixFrom(router, 24)}},
				},
			})
			outer, address, next = name, netip.PrefixFrom(router.Next(), 24), []netip.Addr{router}
		}
		site := netlab.Net{Name: h.host, Prefixes: []netip.Prefix{p(fmt.Sprintf("10.0.%d.0/24", n))}}
		t.Nets = append(t.Nets, site)
		t.Hosts = append(t.Hosts, netlab.HostSpec{Name: h.host, Gateways: next, Interfaces: []netlab.Iface{
			{Net: outer, Name: "eth0", Addrs: []netip.Prefix{address}},
			{Net: h.host, Name: "lan0", Addrs: []netip.Prefix{netip.PrefixFrom(site.Prefixes[0].Addr().Next(), 24)}},
		}})
		gateways = append(gateways, meshlab.Gateway{Host: h.host, Site: h.host, Prefixes: site.Prefixes})
	}
	return t, gateways
}

// The same as in virtual time: TestGatewaysBehindEachPairOfNATsMeet in overlay/overlaytest.
func TestGatewaysBehindNATsMeet(t *testing.T) {
	t.Parallel()
	topology, gateways := homes()
	lab := newLab(t, topology)
	if err := lab.Up(testwait.Context(t), "acme", gateways); err != nil {
		t.Fatal(err)
	}
	// Those pairs between which no hole can be punched, from both sides.
	want := []string{"double-symmetric", "restricted-symmetric", "symmetric-double", "symmetric-restricted"}
	testwait.Until(t, func() error {
		var apart []string
		for _, g := range gateways {
			for _, p := range mustStatus(t, lab, g.Host).Peers {
				if p.State != core.PeerUp || p.Relayed {
					apart = append(apart, g.Site+"-"+p.Site)
				}
			}
		}
		slices.Sort(apart)
		if !slices.Equal(apart, want) {
			return fmt.Errorf("no direct path for %s, want %s", strings.Join(apart, ", "), strings.Join(want, ", "))
		}
		return nil
	})
}
