//go:build integration

package meshlab_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// routeTo is where a host sends packets for addr: an interface, or "nowhere".
func routeTo(t *testing.T, lab *meshlab.Lab, host, addr string) string {
	t.Helper()
	out := mustRun(t, lab, host, "sh", "-c", "ip route get "+addr+" 2>&1 || true")
	if _, after, ok := strings.Cut(out, " dev "); ok {
		return strings.Fields(after)[0]
	}
	return "nowhere"
}

func mustRoute(t *testing.T, lab *meshlab.Lab, host, addr, want, when string) {
	t.Helper()
	if got := routeTo(t, lab, host, addr); got != want {
		t.Errorf("%s, packets of %s for %s go to %s, want %s", when, host, addr, got, want)
	}
}

// gw10 has a provider. Whatever happens to the gateways, packets for site 20
// are not for it, until the operator runs meshd cleanup.
func TestPacketsForOtherSitesNeverGoToTheProvider(t *testing.T) {
	t.Parallel()
	topology := netlab.Reference()
	lab := newMesh(t, topology)
	mustRun(t, lab, "gw10", "ip", "route", "replace", "default", "via", "10.4.0.92")
	const node = "192.168.20.101"
	run := func() {
		t.Helper()
		if err := lab.Run(testwait.Context(t), "gw10"); err != nil {
			t.Fatal(err)
		}
	}
	mustBeFull(t, lab, netlab.PingOptions{})
	mustRoute(t, lab, "gw10", node, core.DefaultInterface, "in a whole mesh")
	if err := lab.Kill("gw20"); err != nil {
		t.Fatal(err)
	}
	mustRoute(t, lab, "gw10", node, core.DefaultInterface, "without the other gateway")

	if err := lab.Kill("gw10"); err != nil {
		t.Fatal(err)
	}
	mustRoute(t, lab, "gw10", node, "nowhere", "after kill -9")
	run()
	mustRoute(t, lab, "gw10", node, "nowhere", "after the next start")
	if err := lab.Run(testwait.Context(t), "gw20"); err != nil {
		t.Fatal(err)
	}
	mustBeFull(t, lab, netlab.PingOptions{})

	if err := lab.Stop(testwait.Context(t), "gw10"); err != nil {
		t.Fatal(err)
	}
	mustRoute(t, lab, "gw10", node, "nowhere", "after a stop")
	mustRun(t, lab, "gw10", "sh", "-ec", "nft flush ruleset; ip route flush proto 109")
	mustRun(t, lab, "gw10", meshd, "killswitch", "--state", lab.StateDir("gw10"))
	mustRoute(t, lab, "gw10", node, "nowhere", "at boot")

	run()
	if err := lab.Process("gw10").Signal(syscall.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	if err := lab.Process("gw10").Wait(); err != nil {
		t.Error(err)
	}
	mustRoute(t, lab, "gw10", node, "nowhere", "between the two halves of a restart")
	mustRun(t, lab, "gw10", meshd, "cleanup", "--state", lab.StateDir("gw10"))
	mustRoute(t, lab, "gw10", node, "eth0", "after meshd cleanup")
}

// Containers on gw20 have a part of what site 30 announces. The rest is reached.
func TestContainerNetworkInsideAForeignPrefix(t *testing.T) {
	t.Parallel()
	topology := netlab.Reference()
	lab := newLab(t, topology)
	mustRun(t, lab, "gw20", "sh", "-c", "ip link add ct0 type bridge && ip addr add 192.168.30.193/26 dev ct0 && ip link set ct0 up")
	if err := lab.Up(testwait.Context(t), "acme", meshlab.ReferenceGateways(topology)); err != nil {
		t.Fatal(err)
	}
	mustBeFull(t, lab, netlab.PingOptions{})
	mustRoute(t, lab, "gw20", "192.168.30.200", "ct0", "beside the mesh")
	if s := mustStatus(t, lab, "gw20"); len(s.Refused) > 0 {
		t.Errorf("refused %+v", s.Refused)
	}
}

// The LAN of site 10 has two gateways. The one in use loses it and gets it back.
func TestGatewayWithoutItsLANLetsTheOtherGoFirst(t *testing.T) {
	t.Parallel()
	lab := newPods(t)
	addSecond(t, lab)
	activeGateway := func() string {
		for _, r := range mustStatus(t, lab, "gw30").Routes {
			if r.Prefix.String() == "192.168.10.0/24" && len(r.Standby) == 1 {
				return r.Gateway
			}
		}
		return ""
	}
	var first string
	testwait.Until(t, func() error {
		// The standby is active for a moment if its path is validated sooner.
		for _, p := range mustStatus(t, lab, "gw30").Peers {
			if p.State != core.PeerUp {
				return errors.New("site 30 does not reach " + p.Gateway)
			}
		}
		before := first
		if first = activeGateway(); first == "" || first != before {
			return errors.New("site 30 does not know both gateways of site 10")
		}
		return nil
	})
	host := "gw10"
	if mustStatus(t, lab, host).Self.Gateway != first {
		host = "gw10b"
	}
	becomes := func(want func(string) bool, warned bool) {
		t.Helper()
		testwait.Until(t, func() error {
			warnings := strings.Join(mustStatus(t, lab, host).Warnings, "\n")
			if now := activeGateway(); !want(now) || strings.Contains(warnings, "192.168.10.0/24 is not reached from here: eth1") != warned {
				return fmt.Errorf("%s is active for the LAN of site 10; %s warns: %s", now, host, warnings)
			}
			return nil
		})
	}
	mustRun(t, lab, host, "ip", "link", "set", "eth1", "down")
	becomes(func(now string) bool { return now != "" && now != first }, true)
	mustRoute(t, lab, host, "192.168.10.101", "nowhere", "without its LAN")
	mustRun(t, lab, host, "ip", "link", "set", "eth1", "up")
	becomes(func(now string) bool { return now == first }, false)
}

// The usual recipe for a second line marks the packets of the LAN, and selects a table that has only a default route.
func TestRoutingRuleForASecondLineLeaksNothingAndFailsHealth(t *testing.T) {
	t.Parallel()
	lab := newExitLab(t)
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24 10.2.0.0/16", "")
	mustPrint(t, lab, "pc", " 0% packet loss", "ping -c1 -W1 192.168.1.5")
	mustRun(t, lab, "isp", "nft", `table ip clear { chain c { type filter hook prerouting priority raw;
		ip daddr { 192.168.0.0/16, 10.2.0.0/16 } counter; }; }`)
	mustRun(t, lab, "nas", "sh", "-c", "! ping -c2 -i0.2 -W1 10.2.9.9") // a part of the summary that has no route
	mustRun(t, lab, "lima", "sh", "-ec", `ip route add default via `+ispOnLink+` table 101; ip rule add pref 2001 fwmark 0x100 lookup 101
		nft 'table ip dual { chain c { type filter hook prerouting priority mangle; iifname lan0 meta mark set 0x100; }; }'`)
	if _, err := lab.World().Host("pc").Start(t.Context(), "ping", "-i0.2", "192.168.1.5"); err != nil {
		t.Fatal(err)
	}
	mustPrint(t, lab, "lima", "routes all packets for other sites to an uplink", meshd+" health")
	if counted := mustRun(t, lab, "isp", "nft", "list", "table", "ip", "clear"); !strings.Contains(counted, "packets 0 ") {
		t.Errorf("the provider gets packets of the mesh:\n%s", counted)
	}
	mustRun(t, lab, "lima", "ip", "rule", "add", "pref", "2000", "lookup", "main", "suppress_prefixlength", "0")
	mustPrint(t, lab, "lima", "1 of 1 other gateways up", meshd+" health")
}

func TestGatewayWithKeepHostEnforcesTheACL(t *testing.T) {
	t.Parallel()
	lab := newExitLab(t)
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "keepHost: true\nacl: [deny from any to any tcp 80]")
	mustPrint(t, lab, "pc", " 0% packet loss", "ping -c1 -W1 192.168.1.5")
	mustPrint(t, lab, "lima", "dport 80", "nft list chain inet planetmesh-pm0 judged")
}
