//go:build integration && linux

package hostnet

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

func TestUplinkGuardAppliesOnlyWithoutTheOverlayAndYieldsToTheOperator(t *testing.T) {
	if !isolated(t) {
		return
	}
	h := mustOpen(t, newTestHost(t), sysctls{})
	mustApply(t, h, Desired{})
	g := UplinkGuard{Uplinks: []string{"wan0"}, Prefixes: prefixes("192.168.20.0/24", "fd20::/64"), Except: prefixes("fd20::7/128")}
	set := func(link string, g UplinkGuard) {
		t.Helper()
		if err := RestorePolicyRouting(link, Exit{}, g, nil); err != nil {
			t.Fatal(err)
		}
	}
	check := func(when string, want map[string]string) {
		t.Helper()
		for addr, link := range want {
			out, err := exec.Command("ip", "route", "get", addr).CombinedOutput()
			if link == "" && err == nil || link != "" && !strings.Contains(string(out), " dev "+link+" ") {
				t.Errorf("%s, %s has the route %s, want the interface %q", when, addr, out, link)
			}
		}
	}
	for _, route := range []string{"192.168.20.0/25 dev wan0", "fd20::/65 dev wan0", "192.168.20.128/25 dev lan0"} {
		ip(t, "route add "+route)
	}
	set("pm0", g)
	check("with the overlay", map[string]string{"192.168.20.1": "wan0", "fd20::1": "wan0", "192.168.20.129": "lan0"})

	// A second gateway, whose interface is missing, shares the first rule.
	other := UplinkGuard{Uplinks: g.Uplinks, Prefixes: prefixes("192.168.30.0/24")}
	ip(t, "route add 192.168.30.0/25 dev wan0")
	set("pm1", other)
	ip(t, "route add 192.168.20.129 dev wan0 table 101")
	ip(t, fmt.Sprint("rule add lookup 101 priority ", uplinkGuardPriority))
	set("pm0", g)
	set("pm1", other)
	rules := ip(t, "rule")
	for _, repeat := range []func(){func() { set("pm0", g) }, func() { set("pm1", other) }} {
		if repeat(); ip(t, "rule") != rules {
			t.Errorf("the rules have changed from\n%s\nto\n%s", rules, ip(t, "rule"))
		}
	}
	check("with a later rule of the operator", map[string]string{"192.168.20.129": "wan0", "192.168.30.1": ""})
	set("pm1", UplinkGuard{})

	ip(t, "link delete pm0")
	check("without the overlay", map[string]string{
		"192.168.20.1": "", "fd20::1": "", "fd20::7": "wan0", "192.168.20.130": "lan0", "192.168.30.1": "wan0",
	})
	set("pm0", UplinkGuard{})
	check("without the guard", map[string]string{"192.168.20.1": "wan0", "fd20::1": "wan0"})
	if left := ip(t, "-4 rule") + ip(t, "-6 rule") + ip(t, "link"); strings.Contains(left, fmt.Sprint("group ", uplinkGroup)) {
		t.Errorf("the group is still in use:\n%s", left)
	}
}

// The kernel's WireGuard outlasts a crash, as does the veth that stands in for it.
func TestUplinkGuardGivesForwardedPacketsToAnOverlayThatOutlastsACrash(t *testing.T) {
	if !isolated(t) {
		return
	}
	newTestHost(t)
	run(t, "sh", "-ec", `ip link add pm1 type veth peer name pmp; ip link set pm1 up; ip link set pmp up
		cd /proc/sys/net; echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding
		for route in 192.168.20.0/25 fd20::/65; do ip route add $route dev wan0; done; ip route add 192.168.20.128/25 dev lan0`)
	set := func(g UplinkGuard) string {
		t.Helper()
		if err := RestorePolicyRouting("pm1", Exit{}, g, nil); err != nil {
			t.Fatal(err)
		}
		return ip(t, "-4 rule") + ip(t, "-6 rule")
	}
	before := set(UplinkGuard{})
	g := UplinkGuard{Uplinks: []string{"wan0"}, Prefixes: prefixes("192.168.20.0/24", "fd20::/64"), Except: prefixes("192.168.20.7/32")}
	if first, again := set(g), set(g); first != again {
		t.Errorf("the rules have changed from\n%s\nto\n%s", first, again)
	}
	const fromLAN = " from 192.168.10.5 iif lan0"
	for packet, link := range map[string]string{
		"192.168.20.1" + fromLAN: "pm1", "fd20::1 from fd10::5 iif lan0": "pm1",
		"192.168.20.7" + fromLAN: "wan0", "192.168.20.129" + fromLAN: "lan0", "198.51.100.1" + fromLAN: "wan0", "192.168.20.1": "wan0",
	} {
		if route := ip(t, "route get "+packet); !strings.Contains(route, " dev "+link+" ") {
			t.Errorf("%s has the route %s, want the interface %s", packet, route, link)
		}
	}
	if after := set(UplinkGuard{}); after != before {
		t.Errorf("rules are left:\n%s", after)
	}
}
