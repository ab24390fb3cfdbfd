package router

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/netmap"
)

func TestOnlyDeniedInboundConnectionsAreEnded(t *testing.T) {
	rules, err := policy.Parse("acl", "allow from any to any tcp 22\nallow from any to fd01::5 icmp\nallow from 10.1.0.6 to any\ndeny from any to any")
	if err != nil {
		t.Fatal(err)
	}
	p := netip.MustParsePrefix
	decide := reviseDenied(
		State{Routes: []netip.Prefix{p("10.0.0.0/8"), p("fd02::/64")}, Announced: []netip.Prefix{p("10.1.0.0/24")}, Filter: policy.At(policy.Member{}, rules, nil),
			Site: &site.Model{Attachments: []site.Attachment{{Prefixes: []netip.Prefix{p("10.66.0.7/32")}}}, Map: netmap.Table{{LAN: p("192.168.1.0/24"), Mesh: p("10.1.0.0/24")}}}},
		hostnet.Facts{Routes: hostnet.NewRouteTable(hostnet.HostRoute{Prefix: p("10.88.0.0/16"), Interface: "podman0"})})
	for _, tt := range []struct {
		name, from, to string
		protocol       policy.Protocol
		mark           hostnet.Mark
		want           hostnet.Revision
	}{
		{"allowed", "10.2.0.9:40000", "10.1.0.5:22", policy.TCP, hostnet.MarkDenied, hostnet.Admit},
		{"denied", "10.2.0.9:40000", "10.1.0.5:50000", policy.TCP, 0, hostnet.Deny},
		{"denied, from the port of a server", "10.2.0.9:80", "10.1.0.5:50000", policy.TCP, 0, hostnet.Deny},
		{"picked up in midstream", "10.2.0.9:80", "10.1.0.5:50000", policy.TCP, hostnet.MarkAssumed, hostnet.Recheck},
		{"picked up at a reply", "10.2.0.9:80", "10.1.0.5:50000", policy.TCP, hostnet.MarkReply, hostnet.Keep},
		{"UDP", "10.2.0.9:40000", "10.1.0.5:22", policy.UDP, 0, hostnet.Deny},
		{"allowed ping", "[fd02::9]:0", "[fd01::5]:0", policy.ICMPv6, 0, hostnet.Admit},
		{"phone to LAN", "10.66.0.7:40000", "10.1.0.5:80", policy.TCP, 0, hostnet.Deny},
		{"phone to another site", "10.66.0.7:40000", "10.2.0.9:80", policy.TCP, 0, hostnet.Keep},
		{"LAN to phone", "192.168.1.5:40000", "10.66.0.7:80", policy.TCP, 0, hostnet.Deny},
		{"allowed host of a mapped LAN to phone", "192.168.1.6:40000", "10.66.0.7:80", policy.TCP, 0, hostnet.Admit},
		{"outbound", "10.1.0.5:40000", "10.2.0.9:80", policy.TCP, 0, hostnet.Keep},
		{"of a container", "10.88.0.2:40000", "10.2.0.9:80", policy.TCP, 0, hostnet.Keep},
		{"from the internet", "192.0.2.1:40000", "10.1.0.5:80", policy.TCP, 0, hostnet.Keep},
	} {
		from, to := netip.MustParseAddrPort(tt.from), netip.MustParseAddrPort(tt.to)
		c := hostnet.Connection{From: from.Addr(), FromPort: from.Port(), To: to.Addr(), NATTo: to.Addr(), ToPort: to.Port(), Protocol: uint8(tt.protocol), Mark: tt.mark}
		if got := decide(c); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}
