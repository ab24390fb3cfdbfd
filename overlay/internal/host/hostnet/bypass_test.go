package hostnet

import (
	"net/netip"
	"slices"
	"testing"
)

func TestWaysToAnAddressInTheOrderOfTheHost(t *testing.T) {
	route := func(prefix, via, link string, metric int) HostRoute {
		r := HostRoute{Prefix: netip.MustParsePrefix(prefix), Interface: link, Metric: metric}
		if via != "" {
			r.NextHop = netip.MustParseAddr(via)
		}
		return r
	}
	network := func(prefix, link string) HostRoute {
		r := route(prefix, "", link, 0)
		r.Protocol, r.Scope = ProtocolKernel, ScopeLink
		return r
	}
	byRule := route("0.0.0.0/0", "192.0.2.1", "wan3", 0)
	byRule.Source = netip.MustParseAddr("192.0.2.2")
	f := Facts{
		Interfaces: []Interface{{Name: "lo", Loopback: true}, {Name: "lan0"}, {Name: "wan1"}, {Name: "wan2"}, {Name: "wan3"}, {Name: "ppp0"}, {Name: "pm0", Ours: true}},
		Routes: NewRouteTable([]HostRoute{
			route("0.0.0.0/0", "203.0.113.1", "wan2", 200), route("0.0.0.0/0", "198.51.100.1", "wan1", 100), route("0.0.0.0/0", "", "ppp0", 300),
			route("0.0.0.0/0", "198.51.100.1", "wan1", 400), network("192.168.1.0/24", "lan0"), route("10.0.0.0/8", "192.168.1.9", "lan0", 0),
			route("10.66.0.0/16", "", "", 0), route("172.16.0.0/12", "", "pm0", 0), route("::/0", "fe80::1", "wan1", 1024), route("fd66::/16", "", "lo", 0),
		}...),
		SourceDefaults: []HostRoute{byRule},
	}
	for _, tt := range []struct {
		name, to string
		want     []string
	}{
		{"default routes", "192.0.2.99/32", []string{"198.51.100.1 on wan1", "203.0.113.1 on wan2", "ppp0", "192.0.2.1 on wan3"}},
		{"a route of the campus", "10.20.2.1/32", []string{"192.168.1.9 on lan0"}},
		{"somebody's route into the overlay does not count", "172.16.1.1/32", []string{"198.51.100.1 on wan1", "203.0.113.1 on wan2", "ppp0", "192.0.2.1 on wan3"}},
		{"no way, as somebody wants it", "10.66.1.1/32", nil},
		{"the same with IPv6, where the kernel names the loopback", "fd66::1/128", nil},
		{"in a network of this host", "192.168.1.77/32", nil},
		{"a router that has told its link-local address", "2001:db8::1/128", []string{"fe80::1 on wan1"}},
	} {
		var got []string
		for _, w := range f.BypassTo(netip.MustParsePrefix(tt.to)) {
			got = append(got, w.String())
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: ways to %s are %q, want %q", tt.name, tt.to, got, tt.want)
		}
	}
}
