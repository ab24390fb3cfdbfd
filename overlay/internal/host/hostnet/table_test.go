package hostnet

import (
	"iter"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
)

func TestChangedTableEqualsANewOneAndLeavesTheOldOneAlone(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var table RouteTable
	var routes []HostRoute
	for range 500 {
		p := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(random.IntN(4)), byte(random.IntN(2))}), 8*random.IntN(4)).Masked()
		var next []HostRoute
		for metric := range random.IntN(3) {
			next = append(next, HostRoute{Prefix: p, Metric: 9 - metric, Interface: string(rune('a' + random.IntN(5))), Protocol: 3})
		}
		old, before := table, routes
		routes = append(slices.DeleteFunc(slices.Clone(routes), func(r HostRoute) bool { return r.Prefix == p }), next...)
		table = table.replace(p, next)
		for _, pair := range [][2]RouteTable{{table, NewRouteTable(routes...)}, {old, NewRouteTable(before...)}} {
			got, want := pair[0], pair[1]
			if !slices.Equal(slices.Collect(got.all()), slices.Collect(want.all())) || !slices.Equal(slices.Collect(got.hops()), slices.Collect(want.hops())) ||
				!slices.Equal(slices.Collect(got.StaticWithin(p)), slices.Collect(want.StaticWithin(p))) {
				t.Fatalf("got %v, want %v", slices.Collect(got.all()), slices.Collect(want.all()))
			}
		}
	}
}

func TestKernelsOrderDecidesBetweenAForeignRouteAndOurs(t *testing.T) {
	const static, ospf, bird = 4, 188, 12
	p := netip.MustParsePrefix("192.168.20.0/24")
	for _, tt := range []struct {
		name, prefix                 string
		protocol, metric             int
		collides, preferred, guarded bool
	}{
		{"static route", "192.168.20.0/24", static, 0, true, false, true},
		{"our metric", "192.168.20.0/24", static, RouteMetric, true, false, true},
		{"floating static route", "192.168.20.0/24", static, RouteMetric + 1, false, false, true},
		{"OSPF", "192.168.20.0/24", ospf, 20, false, true, true},
		{"BIRD", "192.168.20.0/24", bird, 32, false, true, true},
		{"BIRD as a backup", "192.168.20.0/24", bird, 4096, false, false, true},
		{"a part", "192.168.20.0/25", static, 0, false, false, true},
		{"summary route on the uplink", "192.168.0.0/16", ospf, 20, false, false, true},
		{"half a default route", "128.0.0.0/1", static, 0, false, false, true},
		{"connected network with a high metric", "192.168.20.0/24", ProtocolKernel, 5000, true, false, false},
	} {
		f := gatewayFacts()
		f.Routes = f.Routes.With(HostRoute{Prefix: netip.MustParsePrefix(tt.prefix), Interface: "wan0", Protocol: tt.protocol, Metric: tt.metric})
		_, collides := f.Collision(p)
		_, preferred := f.Preferred(p)
		if !f.NeedsGuard(p) {
			t.Errorf("%s: a route on the uplink ends the protection", tt.name)
		}
		if guarded := f.NeedsGuardRoute(p); collides != tt.collides || preferred != tt.preferred || guarded != tt.guarded {
			t.Errorf("%s: collides %v, preferred %v, guarded %v", tt.name, collides, preferred, guarded)
		}
	}
}

// all yields every route, ascending by prefix.
func (t RouteTable) all() iter.Seq[HostRoute] { return flatten(t.trie().All()) }

func TestDistanceMovesTheMetricAtWhichOtherRoutesWin(t *testing.T) {
	p := netip.MustParsePrefix("192.168.20.0/24")
	f := Facts{Routes: NewRouteTable(HostRoute{Prefix: p, Interface: "eth1", Protocol: 188, Metric: RouteMetric + 1})}
	_, before := f.Preferred(p)
	f.Distance = MaxDistance
	if _, after := f.Preferred(p); before || !after {
		t.Errorf("preferred without a distance: %v, with one: %v", before, after)
	}
}

func TestLearnedRoutesAreThoseOfDaemonsWithinAPrefix(t *testing.T) {
	const static, ospf = 4, 188
	route := func(p, link string, protocol int) HostRoute {
		return HostRoute{Prefix: netip.MustParsePrefix(p), Interface: link, Protocol: protocol}
	}
	f := Facts{Interfaces: []Interface{{Name: "eth1"}, {Name: "pm0", Ours: true}}, Routes: NewRouteTable(
		route("10.0.0.0/8", "eth1", ospf), route("10.30.0.0/16", "", ospf), route("10.30.1.0/24", "eth1", ospf), route("10.30.1.0/25", "eth1", ospf),
		route("10.30.2.0/24", "eth1", static), route("10.30.3.0/24", "pm0", ospf), route("10.30.4.0/24", "eth1", ospf), route("10.99.0.0/24", "eth1", ospf),
	)}
	want := []netip.Prefix{netip.MustParsePrefix("10.30.1.0/24"), netip.MustParsePrefix("10.30.4.0/24")}
	for _, limit := range []int{1, 9} {
		if got := f.Learned(netip.MustParsePrefix("10.30.0.0/16"), limit); !slices.Equal(got, want[:min(limit, 2)]) {
			t.Errorf("limit %d: got %v", limit, got)
		}
	}
}
