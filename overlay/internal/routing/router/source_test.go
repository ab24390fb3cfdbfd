package router

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestOverlayInterfaceHasAnAddressThatOthersAcceptAndNoHostHas(t *testing.T) {
	facts := hostnet.Facts{Interfaces: []hostnet.Interface{
		{Name: "wan0", Up: true, Addresses: []hostnet.Address{{Prefix: netip.MustParsePrefix("203.0.113.7/24")}}},
		{Name: "lan0", Up: true, Addresses: []hostnet.Address{{Prefix: netip.MustParsePrefix("192.168.10.1/24")}, {Prefix: netip.MustParsePrefix("fd10::1/64")}}},
	}}
	for _, tt := range []struct {
		name      string
		announced []string
		want      string
	}{
		{"nothing announced", nil, ""},
		{"a LAN", []string{"192.168.10.0/24"}, "192.168.10.0"},
		{"a network behind a router of the LAN", []string{"10.30.0.0/16"}, "10.30.0.0"},
		{"IPv6 first", []string{"fd10::/64", "192.168.10.0/24"}, "192.168.10.0"},
		{"IPv6 alone", []string{"fd10::/64"}, ""},
		{"this host alone", []string{"192.168.10.1/32"}, "192.168.10.1"},
		{"another host alone", []string{"192.168.10.9/32"}, ""},
		{"a line between two routers, then a LAN", []string{"10.0.0.0/31", "192.168.10.0/24"}, "192.168.10.0"},
		{"a pod block that was granted later", []string{"10.128.0.0/18", "192.168.10.0/24"}, "192.168.10.0"},
		{"everything", []string{"0.0.0.0/0"}, "203.0.113.7"},
	} {
		var announced []netip.Prefix
		for _, p := range tt.announced {
			announced = append(announced, netip.MustParsePrefix(p))
		}
		got := overlaySource(facts, nil, announced)
		if got.IsValid() != (tt.want != "") || got.IsValid() && got.String() != tt.want {
			t.Errorf("%s: %v, want %s", tt.name, got, tt.want)
		}
	}
}

func TestOverlayInterfaceDoesNotTakeTheAddressOfAHost(t *testing.T) {
	for _, tt := range []struct{ name, own, route, mappedLAN, announced, want string }{
		{name: "part of the LAN", own: "192.168.2.1/24", announced: "192.168.2.64/28"},
		{name: "part of the LAN with the gateway", own: "192.168.2.65/24", announced: "192.168.2.64/28"},
		{name: "first part of the LAN", own: "192.168.2.254/24", announced: "192.168.2.0/28", want: "192.168.2.0"},
		{name: "upper half of a /23", own: "192.168.2.1/23", announced: "192.168.3.0/24"},
		{name: "small LAN", own: "192.168.2.65/28", announced: "192.168.2.64/28", want: "192.168.2.64"},
		{name: "LAN without an address yet", own: "10.0.0.1/24", announced: "192.168.2.64/28"},
		{name: "summary of the LAN", own: "10.30.5.1/24", announced: "10.30.0.0/16", want: "10.30.5.0"},
		{name: "point-to-point link", own: "10.30.0.1/31", announced: "10.30.0.0/16"},
		{name: "loopback address", own: "10.30.0.9/32", announced: "10.30.0.0/16", want: "10.30.0.9"},
		{name: "part of a routed LAN", own: "10.0.0.1/24", route: "10.30.0.0/23", announced: "10.30.1.0/24"},
		{name: "host route", own: "10.0.0.1/24", route: "10.30.0.0/32", announced: "10.30.0.0/16"},
		{name: "summary route", own: "10.0.0.1/24", route: "10.0.0.0/8", announced: "10.30.0.0/16", want: "10.30.0.0"},
		{name: "/24 behind a summary route", own: "10.0.0.1/24", route: "10.0.0.0/8", announced: "10.30.1.0/24"},
		{name: "/24 behind the default route", own: "10.0.0.1/24", route: "0.0.0.0/0", announced: "10.30.1.0/24"},
		{name: "/24 with a route", own: "10.0.0.1/24", route: "10.30.1.0/24", announced: "10.30.1.0/24", want: "10.30.1.0"},
		{name: "mapped LAN", own: "192.168.2.1/24", mappedLAN: "192.168.2.0/24", announced: "10.200.2.0/24", want: "10.200.2.0"},
		{name: "mapped part of the LAN", own: "192.168.2.1/24", mappedLAN: "192.168.2.64/28", announced: "10.200.2.0/28"},
		{name: "mapped part with the gateway", own: "192.168.2.65/24", mappedLAN: "192.168.2.64/28", announced: "10.200.2.0/28"},
	} {
		facts, announced := hostWith(map[string][]string{"eth1": {tt.own}}), prefixes(tt.announced)
		if tt.route != "" {
			facts.Routes = hostnet.NewRouteTable(hostnet.HostRoute{Prefix: netip.MustParsePrefix(tt.route), Interface: "eth1"})
		}
		var mapped meshtypes.PrefixMap
		if tt.mappedLAN != "" {
			mapped = meshtypes.PrefixMap{{LAN: netip.MustParsePrefix(tt.mappedLAN), Mesh: announced[0]}}
		}
		want, _ := netip.ParseAddr(tt.want)
		if got := overlaySource(facts, mapped, announced); got != want {
			t.Errorf("%s: got %v, want %v", tt.name, got, want)
		}
	}
}

func TestAnnouncedHostRouteIsThePreferredSource(t *testing.T) {
	facts := hostWith(map[string][]string{"lo": {"127.0.0.1/8", "192.168.77.1/32"}, "docker0": {"10.128.1.1/24"}})
	for _, announced := range [][]netip.Prefix{prefixes("10.128.1.0/24", "192.168.77.1/32"), prefixes("192.168.77.1/32", "10.128.1.0/24")} {
		if v4, _ := ownSources(facts, announced); v4.String() != "192.168.77.1" {
			t.Errorf("announcing %v the source is %v, want 192.168.77.1", announced, v4)
		}
	}
}

func TestSourceLiesInAnAnnouncedPrefix(t *testing.T) {
	facts := hostWith(map[string][]string{
		"lo": {"127.0.0.1/8", "::1/128", "10.99.0.1/32"}, "eth0": {"203.0.113.9/24", "2001:db8:1::aaaa/64", "2001:db8:1::9/64", "fe80::1/64"},
		"eth1": {"192.168.10.1/24", "fd10::1/64"}, "docker0": {"172.17.0.1/16"}, "pm0": {"fd5e::1/128"},
	})
	facts.Interfaces[1].Addresses[1].Temporary = true
	facts.Interfaces[4].Up = false
	for _, tt := range []struct {
		name, v4, v6 string
		announced    []netip.Prefix
	}{
		{"both families", "192.168.10.1", "fd10::1", prefixes("192.168.10.0/24", "fd10::/64")},
		{"first prefix wins", "203.0.113.9", "invalid IP", prefixes("203.0.113.0/24", "192.168.10.0/24")},
		{"stable before temporary", "invalid IP", "2001:db8:1::9", prefixes("2001:db8:1::/64")},
		{"no address inside", "invalid IP", "invalid IP", prefixes("192.168.10.128/25")},
		{"interface that is off", "invalid IP", "invalid IP", prefixes("172.17.0.0/16")},
		{"never that of the overlay", "invalid IP", "invalid IP", prefixes("fd5e::/16")},
		{"service address on loopback", "10.99.0.1", "invalid IP", prefixes("10.99.0.0/16")},
		{"none", "invalid IP", "invalid IP", nil},
	} {
		if v4, v6 := ownSources(facts, tt.announced); v4.String() != tt.v4 || v6.String() != tt.v6 {
			t.Errorf("%s: got %v and %v, want %s and %s", tt.name, v4, v6, tt.v4, tt.v6)
		}
	}
}

func TestOnlyTheEndOfAKnownSubnetIsABroadcastAddress(t *testing.T) {
	facts := hostWith(map[string][]string{"eth1": {"192.168.2.1/23"}})
	var routes []hostnet.HostRoute
	for _, p := range prefixes("10.0.0.0/8", "10.30.1.128/25", "10.30.2.64/28") {
		routes = append(routes, hostnet.HostRoute{Prefix: p, Interface: "eth1"})
	}
	facts.Routes = hostnet.NewRouteTable(routes...)
	for addr, want := range map[string]bool{"192.168.3.255": true, "192.168.2.255": false, "10.30.1.255": true, "10.30.2.79": false, "10.30.3.255": false} {
		if got := isBroadcastAddress(facts, netip.MustParseAddr(addr)); got != want {
			t.Errorf("%s: got %t, want %t", addr, got, want)
		}
	}
}
