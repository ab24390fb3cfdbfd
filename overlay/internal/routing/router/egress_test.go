package router

import (
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

func TestDefaultRouteLeadsIntoTheSiteOnlyBesideItsRouter(t *testing.T) {
	link := func(name, address string, reach hostnet.Reach) hostnet.Interface {
		return hostnet.Interface{Name: name, Up: true, Reach: reach, Addresses: []hostnet.Address{{Prefix: netip.MustParsePrefix(address)}}}
	}
	lan, containers := link("lan0", "10.2.1.1/24", hostnet.ReachWire), link("docker0", "10.2.9.1/24", hostnet.ReachInside)
	for name, tt := range map[string]struct {
		uplink, router string
		others         []hostnet.Interface
		want           bool
	}{
		"the gateway is the router":                   {"203.0.113.2/24", "203.0.113.1", []hostnet.Interface{lan}, false},
		"in the LAN of the router":                    {"10.2.0.5/24", "10.2.0.1", nil, true},
		"in the LAN of the router, and a second LAN":  {"10.2.0.5/24", "10.2.0.1", []hostnet.Interface{lan}, true},
		"in a transit network":                        {"172.16.0.2/30", "172.16.0.1", nil, true},
		"in a transit network, with containers":       {"172.16.0.2/30", "172.16.0.1", []hostnet.Interface{containers}, true},
		"behind the provider's router, with its LANs": {"192.168.0.2/24", "192.168.0.1", []hostnet.Interface{lan}, false},
	} {
		facts := hostnet.Facts{
			Interfaces: append(tt.others, link("eth0", tt.uplink, hostnet.ReachWire)),
			Routes:     hostnet.NewRouteTable(hostnet.HostRoute{Prefix: everywhere[0], Interface: "eth0", NextHop: netip.MustParseAddr(tt.router)}),
		}
		if got := defaultRouteLeadsIntoSite(facts, prefixes("10.2.0.0/16"), prefixes("10.2.0.0/16")); got != tt.want {
			t.Errorf("%s: got %v", name, got)
		}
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
