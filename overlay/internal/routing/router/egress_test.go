package router

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

func card(name string, addresses ...string) hostnet.Interface {
	i := hostnet.Interface{Name: name, Up: true, Running: true}
	for _, p := range addresses {
		i.Addresses = append(i.Addresses, hostnet.Address{Prefix: netip.MustParsePrefix(p)})
	}
	return i
}

func TestDefaultRouteLeadsIntoTheSiteOnlyBesideItsRouter(t *testing.T) {
	lan := card("lan0", "10.2.1.1/24")
	for name, tt := range map[string]struct {
		uplink, router, lanRouter string
		other                     hostnet.Interface
		want                      string
	}{
		"the gateway is the router":                  {"198.51.99.2/24", "198.51.99.1", "", lan, "[]"},
		"its LAN has a default route too":            {"198.51.99.2/24", "198.51.99.1", "10.2.1.2", lan, "[lan0]"},
		"a server without a LAN":                     {"198.51.99.2/24", "198.51.99.1", "", card("lo"), "[]"},
		"in a transit network that is not granted":   {"172.16.0.2/30", "172.16.0.1", "", card("lo"), "[]"},
		"in the LAN of the router, and a second LAN": {"10.2.0.5/24", "10.2.0.1", "", lan, "[eth0]"},
		"in the LAN of a link-local router":          {"fd02::5/64", "fe80::1", "", lan, "[eth0]"},
		"at a provider with a link-local router":     {"2001:db8::5/64", "fe80::1", "", lan, "[]"},
	} {
		routes := []hostnet.HostRoute{{Prefix: everywhere[0], Interface: "eth0", NextHop: netip.MustParseAddr(tt.router)}}
		facts := hostnet.Facts{Interfaces: []hostnet.Interface{tt.other, card("eth0", tt.uplink)}, Routes: hostnet.NewRouteTable(routes...)}
		if tt.lanRouter != "" {
			facts.PolicyRoutes = []hostnet.HostRoute{{Prefix: everywhere[0], Interface: "lan0", NextHop: netip.MustParseAddr(tt.lanRouter)}}
		}
		if got := fmt.Sprint(uplinksIntoSite(facts, prefixes("10.2.0.0/16", "fd02::/48", "2001:db8::/48"))); got != tt.want {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}

func TestInterfaceWithoutARouteForTheMeshCountsAsAnUplink(t *testing.T) {
	facts := hostnet.Facts{Interfaces: []hostnet.Interface{
		{Name: "lo", Loopback: true}, card("wan0"), card("ppp0"), card("lan0"), card("mpls0"), {Name: "vmbr1", Bridge: true},
		{Name: "cali1f", Virtual: hostnet.VirtualCable}, {Name: "calie2", Virtual: hostnet.VirtualCable},
	}}
	var routes []hostnet.HostRoute
	for link, p := range map[string]string{
		"wan0": "10.3.0.0/24", "ppp0": "100.64.0.1/32", "lan0": "10.2.1.0/24", "mpls0": "10.0.0.0/8", "cali1f": "10.2.9.1/32", "calie2": "10.2.9.2/32",
	} {
		routes = append(routes, hostnet.HostRoute{Prefix: netip.MustParsePrefix(p), Interface: link})
	}
	facts.Routes = hostnet.NewRouteTable(routes...)
	got, bridges := innerLinks(facts, fw.Egress{Uplinks: []string{"wan0"}, Mesh: prefixes("10.3.0.0/16"), Own: prefixes("10.2.0.0/16")})
	if want := []string{"lan0", "mpls0", "cal*", "lo"}; !slices.Equal(got, want) || !slices.Equal(bridges, []string{"vmbr1"}) {
		t.Errorf("the inner interfaces are %q, want %q; the bridges are %q", got, want, bridges)
	}
}

func TestSiteIsCutOffOnlyWhileAllItsPacketsAreDropped(t *testing.T) {
	var m leakMonitor
	for i, sample := range []struct {
		dropped          uint64
		entered          int64
		diverted, cutOff bool
	}{
		{dropped: 3},               // another program has deleted the routes for a moment
		{dropped: 3},               // an idle LAN
		{dropped: 5, entered: 100}, // only some packets are diverted
		{dropped: 7, entered: 100},
		{dropped: 9, entered: 100, cutOff: true},
		{dropped: 9, entered: 100, diverted: true, cutOff: true},
		{dropped: 9, entered: 101, diverted: true},
		{dropped: 10, entered: 101, diverted: true, cutOff: true},
		{dropped: 10, entered: 101},
	} {
		m.step(time.Now(), fw.Leaks{Forwarded: sample.dropped}, sample.entered, sample.diverted)
		if got := m.cutOff(sample.diverted); got != sample.cutOff {
			t.Errorf("sample %d: cut off is %v", i, got)
		}
	}
}

func TestLastingDropsAreAWarningBesideOtherTraffic(t *testing.T) {
	var m leakMonitor
	for i, dropped := range []uint64{3, 3, 5, 7} {
		m.step(time.Now(), fw.Leaks{Forwarded: dropped}, int64(i+1), false)
		if warns := !m.lastRepeatedDrop.IsZero(); warns != (dropped == 7) {
			t.Errorf("sample %d: the monitor warns: %v", i, warns)
		}
	}
}

func TestSiteIsStrandedOnlyIfNoAnnouncedNetworkIsReached(t *testing.T) {
	announced := prefixes("10.2.0.0/24", "10.2.9.9/32")
	for name, tt := range map[string]struct {
		link, address string // of the route for the network, and of the loopback interface
		granted       []netip.Prefix
		unencrypted   []netip.Prefix
		stranded      bool
	}{
		"behind a transit network": {link: "eth0", address: "10.2.9.9/32", stranded: true},
		"listed":                   {link: "eth0", address: "10.2.9.9/32", unencrypted: announced},
		"the router is granted":    {link: "eth0", address: "10.2.9.9/32", granted: prefixes("172.16.0.0/30")},
		"on an inner interface":    {link: "lan0", address: "10.2.9.9/32"},
		"an address of the host":   {link: "eth0", address: "10.2.0.1/32"},
	} {
		router := netip.MustParseAddr("172.16.0.1")
		overlay := card("pm0", "10.2.0.0/32")
		overlay.Ours = true
		facts := hostnet.Facts{
			Interfaces:  []hostnet.Interface{card("eth0", "172.16.0.2/30"), card("lan0"), card("lo", tt.address), overlay},
			Unencrypted: tt.unencrypted,
			Routes: hostnet.NewRouteTable(hostnet.HostRoute{Prefix: everywhere[0], Interface: "eth0", NextHop: router},
				hostnet.HostRoute{Prefix: announced[0], Interface: tt.link, NextHop: router}),
		}
		if got := strandedNetworks(facts, announced, tt.granted); slices.Equal(got, announced[:1]) != tt.stranded {
			t.Errorf("%s: got %v, want the network: %t", name, got, tt.stranded)
		}
	}
}

func TestUplinkSubnetWithinAnotherSiteIsAWarning(t *testing.T) {
	subnet := prefixes("10.3.0.0/25")
	for name, tt := range map[string]struct {
		routes, granted, unencrypted []netip.Prefix
		want                         int
	}{
		"within another site": {routes: prefixes("10.3.0.0/24"), want: 1},
		"elsewhere":           {routes: prefixes("10.4.0.0/24")},
		"granted":             {routes: prefixes("10.0.0.0/8"), granted: subnet},
		"listed":              {routes: prefixes("10.0.0.0/8"), unencrypted: subnet},
	} {
		c := hostChecks{want: State{Routes: tt.routes}, facts: hostnet.Facts{
			Interfaces: []hostnet.Interface{card("wan0", "10.3.0.77/25")},
			Routes: hostnet.NewRouteTable(
				hostnet.HostRoute{Prefix: everywhere[0], Interface: "wan0"},
				hostnet.HostRoute{Prefix: subnet[0], Interface: "wan0", Protocol: hostnet.ProtocolKernel}),
			Unencrypted: tt.unencrypted,
		}}
		_, shared := permittedOnUplinks(c.facts, fw.Egress{Uplinks: []string{"wan0"}, Mesh: tt.routes}, tt.granted, nil)
		if got := c.uplinkSubnets(shared); len(got) != tt.want {
			t.Errorf("%s: got %v, want %d warnings", name, got, tt.want)
		}
	}
}

func TestRouteOnAnUplinkPermitsOnlyItsOwnNetworkAndTheSite(t *testing.T) {
	const static, ra, dhcp, bgp = 4, 9, 16, 186
	for name, tt := range map[string]struct {
		prefix, via string
		protocol    int
		named       bool
	}{
		"a static route":                      {"10.3.0.0/25", "192.168.0.1", static, false},
		"a router of the site, for this site": {"10.2.0.0/25", "10.2.9.1", dhcp, true},
		"a router of the site, for another":   {"10.3.0.0/25", "10.2.9.1", static, false},
		"a route of a routing daemon":         {"10.3.0.0/25", "192.168.0.1", bgp, false},
		"a longer prefix by DHCP":             {"10.3.0.0/25", "192.168.0.1", dhcp, false},
		"the same prefix by DHCP":             {"10.3.0.0/16", "192.168.0.1", dhcp, false},
		"an on-link route by DHCP":            {"10.3.0.0/25", "", dhcp, false},
		"a prefix of this site by DHCP":       {"10.2.0.0/25", "192.168.0.1", dhcp, false},
		"a summary for this site by DHCP":     {"10.0.0.0/8", "192.168.0.1", dhcp, false},
		"a route of a router advertisement":   {"fd03:0:0:1::/64", "fe80::1", ra, false},
		"the host route to a default router":  {"10.3.8.1/32", "", dhcp, true},
	} {
		via, _ := netip.ParseAddr(tt.via)
		route := hostnet.HostRoute{Prefix: netip.MustParsePrefix(tt.prefix), Interface: "wan0", NextHop: via, Protocol: tt.protocol}
		byDefault := hostnet.HostRoute{Prefix: everywhere[0], Interface: "wan0", NextHop: netip.MustParseAddr("10.3.8.1"), Protocol: dhcp}
		facts := hostnet.Facts{
			Interfaces: []hostnet.Interface{card("wan0", "192.168.0.2/24", "10.3.9.2/24", "fd03:0:0:9::2/128")},
			Routes:     hostnet.NewRouteTable(byDefault, route),
		}
		e := fw.Egress{Uplinks: []string{"wan0"}, Mesh: prefixes("10.3.0.0/16", "fd03::/48"), Own: prefixes("10.2.0.0/16")}
		if got, _ := permittedOnUplinks(facts, e, e.Own, nil); (len(got) > 0) != tt.named {
			t.Errorf("%s: the named routes are %v", name, got)
		}
		last := LastRelease{Remote: e.Mesh, Announced: e.Own, Granted: e.Own}
		stops := !tt.named && (tt.protocol == static || tt.protocol == bgp)
		if got := last.Unencrypted(facts); slices.Equal(got, prefixes(tt.prefix)) != stops || !stops && len(got) > 0 {
			t.Errorf("%s: an upgrade needs the entries %v", name, got)
		}
	}
}

func TestUplinkSubnetOfAnotherSitePermitsOnlyItsRouter(t *testing.T) {
	const router, subnet = "[{wan0 10.3.9.1/32}]", "[{wan0 10.3.9.0/24}]"
	for name, tt := range map[string]struct {
		remote, refused, granted  []netip.Prefix
		isVPN                     bool
		permitted, shared, needed string
	}{
		"within":  {remote: prefixes("10.3.0.0/16"), permitted: router, shared: subnet, needed: "[10.3.9.0/24]"},
		"equal":   {refused: prefixes("10.3.9.0/24"), permitted: router, shared: subnet, needed: "[10.3.9.0/24]"},
		"around":  {refused: prefixes("10.3.9.128/25"), permitted: "[]", shared: "[{wan0 10.3.9.128/25}]", needed: "[10.3.9.128/25]"},
		"DHCPv6":  {remote: prefixes("fd03::/48"), permitted: "[]", shared: "[{wan0 fd03:0:0:9::/64}]", needed: "[fd03:0:0:9::/64]"},
		"granted": {remote: prefixes("10.0.0.0/8"), granted: prefixes("10.3.0.0/16"), permitted: subnet, shared: "[]", needed: "[]"},
		"a VPN":   {remote: prefixes("10.3.0.0/16"), isVPN: true, permitted: subnet, shared: "[]", needed: "[]"},
	} {
		uplink := card("wan0", "10.3.9.2/24", "fd03:0:0:9::2/128")
		uplink.VPN = tt.isVPN
		facts := hostnet.Facts{Interfaces: []hostnet.Interface{uplink}, Routes: hostnet.NewRouteTable(
			hostnet.HostRoute{Prefix: everywhere[0], Interface: "wan0", NextHop: netip.MustParseAddr("10.3.9.1")},
			hostnet.HostRoute{Prefix: netip.MustParsePrefix("10.3.9.0/24"), Interface: "wan0"},
			hostnet.HostRoute{Prefix: netip.MustParsePrefix("fd03:0:0:9::/64"), Interface: "wan0"},
		)}
		e := fw.Egress{Uplinks: []string{"wan0"}, Mesh: slices.Concat(tt.remote, tt.refused)}
		permitted, shared := permittedOnUplinks(facts, e, tt.granted, nil)
		needed := LastRelease{Remote: tt.remote, Refused: tt.refused, Granted: tt.granted}.Unencrypted(facts)
		if fmt.Sprint(permitted) != tt.permitted || fmt.Sprint(shared) != tt.shared || fmt.Sprint(needed) != tt.needed {
			t.Errorf("%s: %v is permitted, %v is shared, and an upgrade needs %v", name, permitted, shared, needed)
		}
	}
}

func TestVPNWithADefaultRouteKeepsOnlyItsOtherRoutes(t *testing.T) {
	far := hostnet.HostRoute{Prefix: netip.MustParsePrefix("10.3.0.0/16"), Interface: "vtun1"}
	e := fw.Egress{Uplinks: []string{"vtun1"}, Mesh: prefixes("10.3.0.0/16", "10.4.0.0/16"), Own: prefixes("10.2.0.0/16")}
	for isVPN, want := range map[bool][]fw.Subnet{true: {{Link: "vtun1", Prefix: far.Prefix}}, false: nil} {
		facts := hostnet.Facts{
			Interfaces: []hostnet.Interface{{Name: "vtun1", Reach: hostnet.ReachTunnel, VPN: isVPN}},
			Routes:     hostnet.NewRouteTable(hostnet.HostRoute{Prefix: everywhere[0], Interface: "vtun1"}, far),
		}
		if got, _ := permittedOnUplinks(facts, e, e.Own, nil); !slices.Equal(got, want) {
			t.Errorf("VPN %v: %v may leave, want %v", isVPN, got, want)
		}
	}
}

func TestPrivateNetworksOnAnUplinkAreOnlyTheConnectedOnes(t *testing.T) {
	route := func(prefix, link string, protocol int) hostnet.HostRoute {
		router := netip.MustParseAddr("192.168.0.1")
		return hostnet.HostRoute{Prefix: netip.MustParsePrefix(prefix), Interface: link, NextHop: router, Protocol: protocol}
	}
	const static, dhcp = 4, 16
	facts := hostnet.Facts{
		Interfaces: []hostnet.Interface{card("wan0", "192.168.0.2/24"), card("lan0", "10.2.1.1/24", "172.19.0.1/32")},
		Routes: hostnet.NewRouteTable(route("0.0.0.0/0", "wan0", dhcp), route("192.168.0.0/24", "wan0", hostnet.ProtocolKernel),
			route("172.21.0.0/24", "wan0", static), route("172.22.0.0/24", "wan0", dhcp), route("172.23.0.0/24", "lan0", static)),
	}
	e := fw.Egress{Uplinks: []string{"wan0"}, Mesh: prefixes("10.3.0.0/16"), Own: prefixes("10.2.0.0/16")}
	if got := fmt.Sprint(routedPrivate(facts, e, e.Own)); got != "[{wan0 192.168.0.0/24}]" {
		t.Errorf("the private networks on the uplink are %s", got)
	}
}

func TestUpgradeNamesWhatAnAssumedRouterHasReceived(t *testing.T) {
	facts := hostnet.Facts{
		Interfaces: []hostnet.Interface{card("eth0", "172.16.0.2/30"), card("lo", "10.9.0.1/32")},
		Routes:     hostnet.NewRouteTable(hostnet.HostRoute{Prefix: everywhere[0], Interface: "eth0"}),
	}
	own := prefixes("10.2.0.0/16", "10.9.0.1/32")
	for assumes, want := range map[bool][]netip.Prefix{true: own[:1], false: nil} {
		if got := (LastRelease{Announced: own, Granted: own, AssumesRouter: assumes}).Unencrypted(facts); !slices.Equal(got, want) {
			t.Errorf("with the assumption %v: got %v, want %v", assumes, got, want)
		}
	}
}

func TestUpgradeNamesTheDNATTargetsBehindAnUplink(t *testing.T) {
	const static, dhcp = 4, 16
	route := func(prefix, link string, protocol int) hostnet.HostRoute {
		router := netip.MustParseAddr("192.168.0.1")
		return hostnet.HostRoute{Prefix: netip.MustParsePrefix(prefix), Interface: link, NextHop: router, Protocol: protocol}
	}
	facts := hostnet.Facts{
		Interfaces: []hostnet.Interface{card("wan0", "192.168.0.2/24"), card("ct0", "172.21.9.1/24")},
		Routes: hostnet.NewRouteTable(route("0.0.0.0/0", "wan0", dhcp), route("192.168.0.0/24", "wan0", hostnet.ProtocolKernel),
			route("172.21.0.0/16", "wan0", static), route("172.21.9.0/24", "ct0", hostnet.ProtocolKernel),
			route("172.22.0.0/24", "wan0", dhcp), route("198.51.100.0/24", "wan0", static)),
	}
	targets := prefixes("192.168.0.7/32", "172.21.0.7/32", "172.21.9.7/32", "172.22.0.7/32", "172.23.0.7/32", "198.51.100.7/32")
	for assumes, want := range map[bool]string{false: "[172.21.0.7/32]", true: "[172.21.0.7/32 172.22.0.7/32 172.23.0.7/32]"} {
		if got := (LastRelease{DNATTargets: targets, AssumesRouter: assumes}).Unencrypted(facts); fmt.Sprint(got) != want {
			t.Errorf("with an assumed router %v: got %v, want %s", assumes, got, want)
		}
	}
}
