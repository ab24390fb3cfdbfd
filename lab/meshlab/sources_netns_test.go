//go:build integration

package meshlab_test

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// newMasqueradingSite starts no gateway. lima masquerades a guest network and a container bridge by source:
//
//	nas .5 ─ 192.168.1.0/24 ─ zurich ─ lima ┬ 192.168.2.0/24 ─ pc .5
//	                                        ├ 172.31.0.0/24 ── guest .5
//	                                        └ 172.17.0.0/24 ── box .5
func newMasqueradingSite(t *testing.T) *meshlab.Lab {
	t.Helper()
	topology := lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}}, lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima"}},
		lanSite{host: "guest", lan: "172.31.0"}, lanSite{host: "box", lan: "172.17.0"})
	lima := topology.Host("lima")
	lima.Interfaces = append(lima.Interfaces,
		netlab.Iface{Net: "guest", Name: "guest0", Addrs: []netip.Prefix{netip.MustParsePrefix("172.31.0.1/24")}},
		netlab.Iface{Net: "box", Name: "veth0", Addrs: []netip.Prefix{netip.MustParsePrefix("172.17.0.1/24")}})
	lima.Forward, lima.Firewall = true, `table inet nat {
	chain out {
		type nat hook postrouting priority srcnat
		ip saddr 172.16.0.0/12 masquerade
		ip6 saddr fd72::/16 masquerade
	}
	chain guests {
		type filter hook forward priority filter
		iifname guest0 oifname lan0 drop
	}
}
`
	lab := newLab(t, topology)
	mustRun(t, lab, "lima", "sh", "-ec", `ip address flush veth0; ip link add docker0 up type bridge; ip link set veth0 master docker0
		ip address add 172.17.0.1/24 dev docker0; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding`)
	for _, n := range []struct{ host, gateway, link, subnet string }{
		{"nas", "zurich", "lan0", "fd01::"}, {"guest", "lima", "guest0", "fd72:31::"}, {"box", "lima", "docker0", "fd72:17::"},
	} {
		mustRun(t, lab, n.gateway, "ip", "address", "add", n.subnet+"1/64", "dev", n.link, "nodad")
		mustRun(t, lab, n.host, "sh", "-ec", "ip address add "+n.subnet+"5/64 dev eth0 nodad; ip -6 route add default via "+n.subnet+"1")
	}
	return lab
}

func mustGetEcho(t *testing.T, lab *meshlab.Lab, from, to string) {
	t.Helper()
	if _, err := lab.World().Host(from).Ping(testwait.Context(t), netip.MustParseAddr(to)); err != nil {
		t.Fatalf("ping from %s to %s: %v", from, to, err)
	}
}

func TestFirstHostOfAnAnnouncedPartOfALANKeepsItsAddress(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ prefix, config, first, second string }{
		"plain":  {"192.168.2.64/28", "", "192.168.2.64", "192.168.2.65"},
		"mapped": {"10.200.2.0/28", "map: {192.168.2.64/28: 10.200.2.0/28}", "10.200.2.0", "10.200.2.1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			lab := newMasqueradingSite(t)
			mustRun(t, lab, "pc", "sh", "-ec", "for n in 64 65; do ip address add 192.168.2.$n/24 dev eth0; done")
			mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24", "")
			mustEnrol(t, lab, "lima", "lima", tt.prefix, tt.config)
			mustGetEcho(t, lab, "nas", tt.second)
			if taken := mustRun(t, lab, "lima", "ip", "-4", "address", "show", "pm0"); taken != "" {
				t.Fatalf("the gateway has taken an address:\n%s", taken)
			}
			mustGetEcho(t, lab, "nas", tt.first)
			mustPrint(t, lab, "lima", "this host has no address in "+tt.prefix, meshd+" status")
			mustRun(t, lab, "lima", "ip", "link", "set", "lan0", "mtu", "1280")
			mustPrint(t, lab, "nas", "1280", "ping -c1 -W1 -Mdo -s1270 "+tt.second)

			mustRun(t, lab, "lima", "ip", "address", "add", "192.168.2.70/24", "dev", "lan0")
			for _, from := range []string{"lima", "box"} {
				mustPrint(t, lab, from, " 0% packet loss", "ping -c1 -W1 192.168.1.5")
			}
		})
	}
}

func TestMasqueradedGuestNetworkStaysOutOfTheMesh(t *testing.T) {
	t.Parallel()
	lab := newMasqueradingSite(t)
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24 fd01::/64", "")
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "")
	for _, tt := range []struct{ nas, router, family, guests string }{
		{"192.168.1.5", "172.31.0.1", "ip", "172.31.0.0/24"}, {"fd01::5", "fd72:31::1", "ip6", "fd72:31::/64"},
	} {
		mustGetEcho(t, lab, "box", tt.nas)
		mustGetEcho(t, lab, "guest", tt.router)
		if got := firstToArrive(t, lab, "nas", tt.nas, "guest", "box"); got != "box" {
			t.Errorf("%s got a datagram from %s", tt.nas, got)
			continue
		}
		mustPrint(t, lab, "lima", tt.guests+" on guest0 is not announced", meshd+" status")
		mustRun(t, lab, "lima", "nft", "add rule inet nat out", tt.family, "saddr", tt.guests, "oifname pm0 masquerade")
		mustGetEcho(t, lab, "guest", tt.nas)
	}
}

func TestGatewayOutsideOfTheAnnouncedHalfOfItsLANReachesOtherSites(t *testing.T) {
	t.Parallel()
	lab := newMasqueradingSite(t)
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24", "")
	mustEnrol(t, lab, "lima", "lima", "192.168.2.128/25", "")
	for _, from := range []string{"lima", "box"} {
		mustPrint(t, lab, from, " 0% packet loss", "ping -c1 -W1 192.168.1.5")
	}
}

func TestStatusNamesDroppedSourcesAndAFlushAdmitsNoGuest(t *testing.T) {
	t.Parallel()
	lab := newMasqueradingSite(t)
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24", "")
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "")
	mustGetEcho(t, lab, "box", "192.168.1.5")
	mustRun(t, lab, "pc", "ip", "address", "add", "172.30.0.9/32", "dev", "lo")
	mustRun(t, lab, "lima", "ip", "route", "add", "172.30.0.9", "via", "192.168.2.5")
	testwait.True(t, "the status names the source behind a router", func() bool {
		mustRun(t, lab, "pc", "sh", "-c", "! ping -c1 -W1 -I 172.30.0.9 192.168.1.5")
		return strings.Contains(mustRun(t, lab, "lima", meshd, "status"), "172.30.0.9")
	})
	mustRun(t, lab, "lima", "nft", "flush", "ruleset")
	mustHaveInBothTables(t, lab, "lima", "chain outbound", "172.31.0.0/24 counter")
}

// mustHaveInBothTables waits until a chain has the rules in the main table and in the owned table.
func mustHaveInBothTables(t *testing.T, lab *meshlab.Lab, host, chain string, rules ...string) {
	t.Helper()
	testwait.True(t, "the rules of "+chain+" in both tables", func() bool {
		chains := mustRun(t, lab, host, "sh", "-c", "nft list ruleset | sed -n '/"+chain+" {/,/^\t}/p'")
		return !slices.ContainsFunc(rules, func(rule string) bool { return strings.Count(chains, rule) < 2 })
	})
}

// firstToArrive lets hosts send datagrams to an address of host to, in turn, and returns the first sender that is heard.
func firstToArrive(t *testing.T, lab *meshlab.Lab, to, addr string, senders ...string) (sender string) {
	t.Helper()
	at := net.JoinHostPort(addr, "7000")
	receiver, err := lab.World().Host(to).ListenPacket(t.Context(), "udp", at)
	if err != nil {
		t.Fatal(err)
	}
	defer receiver.Close()
	testwait.Until(t, func() error {
		for _, from := range senders {
			c, err := lab.World().Host(from).Dial(t.Context(), "udp", at)
			if err != nil {
				return err
			}
			_, _ = c.Write([]byte(from)) // the next round sends again
			_ = c.Close()
		}
		b := make([]byte, 64)
		_ = receiver.SetReadDeadline(time.Now().Add(time.Second))
		n, _, err := receiver.ReadFrom(b)
		sender = string(b[:n])
		return err
	})
	return sender
}
