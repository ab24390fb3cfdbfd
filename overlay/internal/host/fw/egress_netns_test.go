//go:build integration && linux

package fw

import (
	"fmt"
	"net/netip"
	"testing"
)

// pm0 of the drawing is the uplink here, and lan0 stands for a tunnel.
func TestPacketsOfTheMeshStayOffTheUplink(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, provider := newWorld(t)
	gateway := new(peer)
	p := netip.MustParsePrefix
	far := []netip.Prefix{p("192.168.20.0/24"), p("fd20::/64")}
	f := mustOpen(t, "lan0")
	for name, tt := range map[string]struct {
		egress                   Egress
		forwarded, own, answered bool
	}{
		"for another site":                 {egress: Egress{Mesh: far}},
		"for another prefix":               {Egress{Mesh: []netip.Prefix{p("192.168.30.0/24"), p("2001:db8::/32")}}, true, true, true},
		"a route names the prefix":         {Egress{Mesh: far, OnUplink: []Subnet{{"pm0", far[0]}, {"pm0", far[1]}}}, true, true, true},
		"a subnet of the uplink":           {egress: Egress{Mesh: far, Shared: []Subnet{{"pm0", far[0]}}}, own: true, answered: true},
		"on another uplink":                {egress: Egress{Mesh: far, OnUplink: []Subnet{{"wan1", far[0]}, {"wan1", far[1]}}}},
		"decrypted, for this site":         {egress: Egress{Own: far}, own: true, answered: true},
		"beside the router":                {Egress{Own: far, IntoSite: []string{"pm0"}}, true, true, true},
		"on a new interface":               {egress: Egress{Mesh: far, Uplinks: []string{"wan1"}, Inner: []string{"pm", "br*"}}},
		"on an inner interface":            {Egress{Mesh: far, Uplinks: []string{"wan1"}, Inner: []string{"p*"}}, true, true, true},
		"on an uplink with a similar name": {egress: Egress{Mesh: far, Inner: []string{"p*"}}},
		"from the uplink's address":        {egress: Egress{Mesh: far, Addresses: []netip.Prefix{p("192.168.20.1/32"), p("fd20::1/128")}}, answered: true},
	} {
		if tt.egress.Uplinks == nil {
			tt.egress.Uplinks = []string{"pm0", "wan1"}
		}
		tt.egress.OnUplink = append(tt.egress.OnUplink, Subnet{"pm0", p("fd20::2/128")}) // neighbour discovery needs a connected network
		mustApply(t, f, Desired{Egress: tt.egress})
		before, errBefore := f.Leaks()
		for _, flow := range []struct {
			from, to *peer
			address  string
			passes   bool
		}{{lan, provider, "192.168.20.2:0", tt.forwarded}, {gateway, provider, "192.168.20.2:0", tt.own}, {provider, gateway, "192.168.20.1:0", tt.answered}} {
			if _, _, err := connect(t, flow.from, flow.to, flow.address); (err == nil) != flow.passes {
				t.Errorf("%s: connection to %s from process %d: %v", name, flow.address, flow.from.pid, err)
			}
		}
		leaks, err := f.Leaks()
		if err != nil || errBefore != nil || (leaks.FromMesh == before.FromMesh) != tt.forwarded || tt.own && leaks.Local > before.Local {
			t.Errorf("%s: the counters were %+v, %v, and are %+v, %v", name, before, errBefore, leaks, err)
		}
	}
}

func TestOnlyTheGatewaysOwnDatagramsCountAsEncrypted(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, provider := newWorld(t)
	egress := Egress{Uplinks: []string{"pm0"}, Mesh: []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")}, Ports: []uint16{17946}}
	mustApply(t, mustOpen(t, "pm1"), Desired{Egress: egress})
	for address, host := range map[string]*peer{"192.168.20.1:17946": new(peer), "192.168.10.2:17946": lan} {
		sender := mustDialUDP(t, host, address, "192.168.20.2:7000")
		receiver := mustDialUDP(t, provider, "192.168.20.2:7000", address)
		if got := arrives(t, sender, receiver, host != lan); got != (host != lan) {
			t.Errorf("the datagram from %s passes: %v", address, got)
		}
		_ = receiver.Close()
	}
}

// pm0 of the drawing is the uplink here, and lan0 stands for a tunnel.
func TestTranslatedPacketsFromATunnelNeedARouteToAPrivateAddress(t *testing.T) {
	if !isolated(t) {
		return
	}
	tunnel, provider := newWorld(t)
	provider.sh(t, "ip address add 198.51.100.2/32 dev e0; ip address add 172.20.0.2/32 dev e0")
	sh(t, `ip route add default via 192.168.20.2
		nft 'table ip own { chain c { type nat hook prerouting priority dstnat
			udp dport 7001 dnat to 172.20.0.2
			udp dport 7002 dnat to 198.51.100.2
			udp dport 7003 dnat to 192.168.10.2; }; }'`)
	f := mustOpen(t, "lan0")
	dmz := netip.MustParsePrefix("172.20.0.0/24")
	port := 5000
	for name, tt := range map[string]struct {
		egress       Egress
		port, target string
		passes       bool
	}{
		"a private address":          {Egress{}, "7001", "172.20.0.2", false},
		"a route leads there":        {Egress{Routed: []Subnet{{"pm0", dmz}}}, "7001", "172.20.0.2", true},
		"a route on another uplink":  {Egress{Routed: []Subnet{{"wan1", dmz}}}, "7001", "172.20.0.2", false},
		"a summary for another site": {Egress{Routed: []Subnet{{"pm0", dmz}}, Mesh: []netip.Prefix{dmz}}, "7001", "172.20.0.2", false},
		"beside the router":          {Egress{IntoSite: []string{"pm0"}}, "7001", "172.20.0.2", true},
		"a public address":           {Egress{}, "7002", "198.51.100.2", true},
	} {
		tt.egress.Uplinks = []string{"pm0", "wan1"}
		tt.egress.Mesh = append(tt.egress.Mesh, netip.MustParsePrefix("192.168.10.0/24"))
		mustApply(t, f, Desired{Egress: tt.egress})
		port++
		from := fmt.Sprint("192.168.10.2:", port)
		sender := mustDialUDP(t, tunnel, from, "192.168.10.1:"+tt.port)
		receiver := mustDialUDP(t, provider, tt.target+":"+tt.port, from)
		if got := arrives(t, sender, receiver, tt.passes); got != tt.passes {
			t.Errorf("%s: the datagram passes: %v", name, got)
		}
		_ = receiver.Close()
	}

	mustApply(t, f, Desired{Egress: Egress{Uplinks: []string{"pm0"}, Own: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}}})
	client := mustDialUDP(t, provider, "172.20.0.2:5000", "192.168.20.1:7003")
	server := mustDialUDP(t, tunnel, "192.168.10.2:7003", "172.20.0.2:5000")
	if !arrives(t, client, server, true) || !arrives(t, server, client, true) {
		t.Error("a private client behind the uplink gets no reply from a port that is forwarded into the mesh")
	}
}

// lan0 is the uplink here. Without the rule, the LAN's host would send to the router from then on, past the gateway.
func TestGatewayRedirectsNoHostOnAnUplink(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, _ := newWorld(t)
	sh(t, `ip neighbour add 192.168.10.9 lladdr 02:00:00:00:00:09 dev lan0; ip route add 172.20.0.0/24 via 192.168.10.9
		ip neighbour add fe80::9 lladdr 02:00:00:00:00:09 dev lan0; ip route add fd30::/64 via fe80::9 dev lan0
		sysctl -qw net.ipv4.conf.all.send_redirects=1 net.ipv4.icmp_ratelimit=0 net.ipv6.icmp.ratelimit=0`)
	lan.sh(t, `nft 'table inet seen { counter v4 {}; counter v6 {}; chain c { type filter hook prerouting priority 0
		icmp type redirect counter name v4 drop; icmpv6 type nd-redirect counter name v6 drop; }; }'`)
	f := mustOpen(t, "pm0")
	mesh := []netip.Prefix{netip.MustParsePrefix("172.20.0.0/24")}
	const send = "ping -c1 -W0.2 172.20.0.1 || true; ping -c1 -W0.2 fd30::1 || true; "
	mustApply(t, f, Desired{Egress: Egress{Uplinks: []string{"lan0"}, Mesh: mesh}})
	lan.sh(t, send+"test $(nft list counters | grep -c 'packets 0 ') = 2")

	// The control: on an inner interface, both redirects arrive.
	mustApply(t, f, Desired{Egress: Egress{Inner: []string{"lan0"}, Mesh: mesh}})
	lan.sh(t, "for i in $(seq 50); do "+send+"nft list counters | grep -q 'packets 0 ' || exit 0; done; exit 1")
}
