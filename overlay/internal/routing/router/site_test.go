package router

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

func TestPeersOfAnotherGatewayAreRoutedThroughTheLAN(t *testing.T) {
	prefix := netip.MustParsePrefix
	lan := []netip.Prefix{prefix("192.168.2.0/24")}
	facts := hostnet.Facts{Interfaces: []hostnet.Interface{
		{Name: "lan0", Up: true, Addresses: []hostnet.Address{{Prefix: prefix("192.168.2.1/24")}}},
		{Name: "wan0", Up: true, Addresses: []hostnet.Address{{Prefix: prefix("203.0.113.1/24")}}},
	}}
	const unreachable, ignored = "via [], unreachable [10.66.0.7/32]", "via [], unreachable []"
	for _, tt := range []struct {
		name   string
		change func(s *State, other *site.Member)
		want   string
	}{
		{"connected", func(*State, *site.Member) {}, "via [192.168.2.2], unreachable [10.66.0.7/32]"},
		{"disconnected", func(_ *State, o *site.Member) { o.Attached[0].Connected = false }, unreachable},
		{"its gateway is down", func(_ *State, o *site.Member) { o.Alive = false }, unreachable},
		{"also connected here", func(s *State, o *site.Member) { s.Site.Self.Attached = o.Attached }, unreachable},
		{"next hop outside of the LAN", func(_ *State, o *site.Member) { o.NextHops[0] = netip.MustParseAddr("203.0.113.2") }, unreachable},
		{"public prefix", func(_ *State, o *site.Member) { o.Attached[0].Prefix = prefix("198.51.100.0/24") }, ignored},
		{"prefix of another site", func(s *State, _ *site.Member) { s.Routes = []netip.Prefix{prefix("10.66.0.0/16")} }, ignored},
		{"no common LAN", func(_ *State, o *site.Member) { o.Granted = nil }, ignored},
		{"LAN withdrawn here", func(s *State, _ *site.Member) { s.Site.Self.Announced = nil }, unreachable},
	} {
		want := State{Site: &site.Model{Self: site.Member{Announced: lan, Granted: lan}, Others: []site.Member{{
			Alive: true, Granted: lan, NextHops: []netip.Addr{netip.MustParseAddr("192.168.2.2")},
			Attached: []record.Attached{{Prefix: prefix("10.66.0.7/32"), Connected: true}},
		}}}}
		tt.change(&want, &want.Site.Others[0])
		routes := routeSite(want, facts)
		var via []netip.Addr
		for _, r := range routes.viaLAN {
			via = append(via, r.Via)
		}
		if got := fmt.Sprintf("via %v, unreachable %v", via, routes.unreachable); got != tt.want {
			t.Errorf("%s: %s; want %s", tt.name, got, tt.want)
		}
	}
}
