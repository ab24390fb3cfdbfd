package router

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/policy"
)

func TestOnlyDeniedInboundConnectionsAreEnded(t *testing.T) {
	rules, err := policy.Parse("acl", "allow from any to any tcp 22\nallow from any to fd01::5 icmp\ndeny from any to any")
	if err != nil {
		t.Fatal(err)
	}
	p := netip.MustParsePrefix
	decide := reviseDenied(
		State{Routes: []netip.Prefix{p("10.0.0.0/8"), p("fd02::/64")}, Announced: []netip.Prefix{p("10.1.0.0/24")}, Filter: policy.At("here", rules, nil)},
		hostnet.Facts{Routes: hostnet.NewRouteTable(hostnet.HostRoute{Prefix: p("10.88.0.0/16"), Interface: "podman0"})})
	for _, tt := range []struct {
		name, from, to string
		protocol       policy.Protocol
		midstream      bool
		want           hostnet.Revision
	}{
		{"allowed", "10.2.0.9:40000", "10.1.0.5:22", policy.TCP, false, hostnet.Keep},
		{"denied", "10.2.0.9:40000", "10.1.0.5:50000", policy.TCP, false, hostnet.Recheck},
		{"denied, from the port of a server", "10.2.0.9:80", "10.1.0.5:50000", policy.TCP, false, hostnet.Recheck},
		{"picked up at a reply", "10.2.0.9:80", "10.1.0.5:50000", policy.TCP, true, hostnet.Keep},
		{"UDP", "10.2.0.9:40000", "10.1.0.5:22", policy.UDP, false, hostnet.Delete},
		{"allowed ping", "[fd02::9]:0", "[fd01::5]:0", policy.ICMPv6, false, hostnet.Keep},
		{"outbound", "10.1.0.5:40000", "10.2.0.9:80", policy.TCP, false, hostnet.Keep},
		{"of a container", "10.88.0.2:40000", "10.2.0.9:80", policy.TCP, false, hostnet.Keep},
		{"from the internet", "192.0.2.1:40000", "10.1.0.5:80", policy.TCP, false, hostnet.Keep},
	} {
		from, to := netip.MustParseAddrPort(tt.from), netip.MustParseAddrPort(tt.to)
		c := hostnet.Connection{From: from.Addr(), FromPort: from.Port(), To: to.Addr(), ToPort: to.Port(), Protocol: uint8(tt.protocol), Midstream: tt.midstream}
		if got := decide(c); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}
