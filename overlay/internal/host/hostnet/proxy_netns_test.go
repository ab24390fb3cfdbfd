//go:build integration && linux

package hostnet

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// The phone is behind pm0, and has addresses of the LAN.
func TestLANReachesAHostThroughProxyEntries(t *testing.T) {
	if !isolated(t) {
		return
	}
	host, phone := newPeer(t, "lan0"), newPeer(t, "pm0")
	for _, line := range []string{"addr add 192.168.10.1/24 dev lan0", "addr add fd10::1/64 dev lan0 nodad", "addr add fe80::1/64 dev pm0 nodad"} {
		ip(t, line)
	}
	host.ip(t, "addr add 192.168.10.2/24 dev e0")
	host.ip(t, "addr add fd10::2/64 dev e0 nodad")
	for _, line := range []string{
		"addr add 192.168.10.200/32 dev e0", "addr add fd10::200/128 dev e0 nodad",
		"route add default via 192.168.10.1 dev e0 onlink", "route add default via fe80::1 dev e0",
	} {
		phone.ip(t, line)
	}
	setSysctl(t, "net/ipv4/neigh/lan0/proxy_delay", "0")
	setSysctl(t, "net/ipv6/neigh/lan0/proxy_delay", "0")
	ip(t, "neigh add proxy 192.168.10.201 dev lan0") // the operator's
	entries := func() string { return ip(t, "-4 neigh show proxy") + ip(t, "-6 neigh show proxy") }
	before, operators := settled(t), entries()

	away := Desired{Forward: []string{"lan0"}, Forward4: true, Forward6: true}
	connected := away
	for _, text := range []string{"192.168.10.200", "fd10::200", "192.168.10.201"} {
		addr := netip.MustParseAddr(text)
		connected.Routes = append(connected.Routes, Route{Prefix: netip.PrefixFrom(addr, addr.BitLen()), Guest: true})
		connected.Proxy = append(connected.Proxy, Proxy{addr, "lan0"})
	}
	cfg := Config{Link: "pm0", Journal: stateDirectory(t) + "/hostnet.journal"}
	for _, sys := range []sysctls{{}, {withoutForce: true}} {
		h := mustOpen(t, cfg, sys)
		mustApply(t, h, connected)
		mustApply(t, h, connected)
		for _, address := range []string{"192.168.10.200:7", "[fd10::200]:7"} {
			host.ip(t, "neigh flush all")
			testwait.Until(t, func() error { return echo(t, host, phone, address) })
		}
		sysctlIs(t, "net/ipv6/conf/lan0/accept_ra", "2")

		mustApply(t, h, away)
		if got := entries(); got != operators {
			t.Errorf("entries of a phone that has left:\n%s", got)
		}
		sysctlIs(t, "net/ipv6/conf/all/proxy_ndp", "0")

		mustApply(t, h, connected)
		ip(t, "neigh del proxy 192.168.10.200 dev lan0") // as when the link goes down
		if mustApply(t, h, connected); !strings.Contains(entries(), "192.168.10.200") {
			t.Error("a lost entry is not restored")
		}

		h.Detach() // as kill -9
		mustClose(t, mustOpen(t, cfg, sys))
		if got := entries(); got != operators {
			t.Errorf("entries after the cleanup:\n%s\nwant:\n%s", got, operators)
		}
		mustEqual(t, before)
	}
}
