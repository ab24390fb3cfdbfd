//go:build integration

package meshlab_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Site 10 has two gateways. A strict firewall and an ACL stay in force at the active one, and a fault is added to them.
// master01 keeps a static route through the active gateway, so the strict firewall also drops real packets while that gateway yields.
func TestGatewayThatForwardsNothingYieldsAndOneThatIsStrictDoesNot(t *testing.T) {
	t.Parallel()
	const table = "nft add table inet t; nft 'add chain inet t c { type filter hook %s; }'; nft 'add rule inet t c %s'"
	for name, fault := range map[string][2]string{
		"forward":     {fmt.Sprintf(table, "forward priority 0; policy drop", "iifname docker0 accept"), "nft delete table inet t"},
		"prerouting":  {fmt.Sprintf(table, "prerouting priority raw", "iifname pm0 drop"), "nft delete table inet t"},
		"postrouting": {fmt.Sprintf(table, "postrouting priority 0", "oifname pm0 drop"), "nft delete table inet t"},
		"qdisc":       {"tc qdisc add dev eth1 root pfifo limit 0", "tc qdisc del dev eth1 root"},
		"ip rule":     {"ip rule add iif pm0 blackhole", "ip rule del iif pm0 blackhole"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			lab := newPods(t)
			addSecond(t, lab)
			mustMeshd(t, lab, "gw10", "deny from any to any tcp\ndeny from any to any udp\n", "policy", "set", "-", "--yes")
			active, addresses := "gw10", map[string]string{"gw10": "192.168.10.1", "gw10b": "192.168.10.2"}
			if mustStatus(t, lab, "gw10b").Self.ID < mustStatus(t, lab, active).Self.ID {
				active = "gw10b"
			}
			gateway := mustStatus(t, lab, active).Self.Gateway
			mustRun(t, lab, "master01", "ip", "route", "add", "192.168.20.0/24", "via", addresses[active])
			await := func(yields bool) {
				t.Helper()
				testwait.Until(t, func() error {
					for host, address := range addresses { // as keepalived does
						if _, err := meshdOn(t, lab, host, "", "health", "--prefix", "192.168.10.0/24"); err == nil {
							mustRun(t, lab, "master01", "ip", "route", "replace", "default", "via", address)
						}
					}
					mustRun(t, lab, "gw30", "sh", "-c", "ping -c1 -W0.2 192.168.10.101 || true")
					mustRun(t, lab, "master01", "sh", "-c", "ping -c1 -W0.1 192.168.20.1 || true")
					warned := slices.ContainsFunc(mustStatus(t, lab, active).Findings, func(f core.Finding) bool { return f.Check == check.NotForwarding })
					used := slices.ContainsFunc(mustStatus(t, lab, "gw30").Routes, func(r core.RouteStatus) bool {
						return r.Prefix.String() == "192.168.10.0/24" && r.Gateway == gateway
					})
					if warned != yields || used == yields {
						return fmt.Errorf("%s: warns %t, is used %t", gateway, warned, used)
					}
					return nil
				})
			}
			await(false)
			mustRun(t, lab, active, "nft", "add table inet strict; add chain inet strict c { type filter hook forward priority 1; policy drop; }; add rule inet strict c ct state established accept; add rule inet strict c ip daddr 192.168.10.101 accept")
			mustRun(t, lab, active, "sh", "-ec", fault[0])
			await(true)
			if name == "forward" { // a strict firewall without state drops the test packets too
				mustRun(t, lab, active, "nft", "flush chain inet strict c; add rule inet strict c tcp dport 443 accept; add rule inet strict c tcp sport 443 accept")
			}
			mustRun(t, lab, active, "sh", "-ec", fault[1])
			await(false)
		})
	}
}

func TestGatewaysWithoutAStandbyCountOnlyAfterALossAndWarn(t *testing.T) {
	t.Parallel()
	lab := newPods(t)
	if ruleset := mustRun(t, lab, "gw10", "nft", "list", "ruleset"); strings.Contains(ruleset, "transit-entered") {
		t.Errorf("an idle gateway has the transit counters:\n%s", ruleset)
	}
	mustRun(t, lab, "gw10", "nft", "table inet t { chain c { type filter hook prerouting priority raw; iifname pm0 drop; }; }")
	awaitWarningDuringPings(t, lab, "gw10", "not-forwarding")
}

func TestBothGatewaysWarnOfHostsThatRouteThroughTheStandby(t *testing.T) {
	t.Parallel()
	lab := newPods(t)
	addSecond(t, lab)
	standby := "192.168.10.2"
	if mustStatus(t, lab, "gw10b").Self.ID < mustStatus(t, lab, "gw10").Self.ID {
		standby = "192.168.10.1"
	}
	mustRun(t, lab, "master01", "ip", "route", "replace", "default", "via", standby)
	awaitWarningDuringPings(t, lab, "gw10", "standby-forwarding")
	awaitWarningDuringPings(t, lab, "gw10b", "standby-forwarding")
	mustPrint(t, lab, "gw20", "do not reach the active gateway", meshd+" doctor --json --to "+lab.World().Host("master01").Addr().String())
}

func TestGatewayWithAnACLWarnsOfUntrackedPackets(t *testing.T) {
	t.Parallel()
	lab := newPods(t)
	mustRun(t, lab, "gw10", "nft", "table ip t { chain c { type filter hook prerouting priority raw; notrack; }; }")
	mustMeshd(t, lab, "gw10", "deny from any to any tcp\n", "policy", "set", "-", "--yes")
	awaitWarningDuringPings(t, lab, "gw10", "untracked")
}

func awaitWarningDuringPings(t *testing.T, lab *meshlab.Lab, gateway, check string) {
	t.Helper()
	testwait.True(t, gateway+" warns with "+check, func() bool {
		mustRun(t, lab, "master01", "sh", "-c", "ping -c1 -W0.5 192.168.20.1 || true")
		return slices.ContainsFunc(mustStatus(t, lab, gateway).Findings, func(f core.Finding) bool { return f.Check.String() == check })
	})
}

func TestDoctorNamesADuplicateOfTheGatewaysAddressAndABannedPeer(t *testing.T) {
	t.Parallel()
	lab := newPods(t)
	mustRun(t, lab, "master02", "ip", "address", "add", "192.168.10.1/32", "dev", "lo")
	mac := strings.Fields(mustRun(t, lab, "master02", "ip", "-brief", "link", "show", "eth0"))[2]
	mustRun(t, lab, "master01", "ip", "neighbour", "replace", "192.168.10.1", "lladdr", mac, "dev", "eth0")
	mustPrint(t, lab, "gw20", "answers ARP for 192.168.10.1,", meshd+" doctor --json --to "+lab.World().Host("master01").Addr().String())
	for _, e := range mustStatus(t, lab, "gw20").Self.Endpoints {
		mustRun(t, lab, "gw10", "iptables", "-A", "INPUT", "-s", e.Addr().String(), "-j", "DROP")
	}
	mustPrint(t, lab, "gw10", "answers ARP for 192.168.10.1,", meshd+" doctor --json")
	mustPrint(t, lab, "gw10", "blocks the endpoint", meshd+" doctor --json")
}
