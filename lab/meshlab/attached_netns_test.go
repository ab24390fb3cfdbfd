//go:build integration

package meshlab_test

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// An OpenVPN router is attached to the standby, and the LAN sends to the active gateway:
//
//	nas .5 ─ 192.168.1.0/24 ─ zurich ┬ lima-a .1 ┬ 192.168.2.0/24 ─ pc .5
//	                                 └ lima-b .2 ┘
//	                                     ╚══ branch ─ 192.168.30.0/24 ─ till .5
func TestRouterAtTheStandbyIsAMemberOfItsSite(t *testing.T) {
	t.Parallel()
	topology := lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima-a", "lima-b"}},
		lanSite{host: "till", lan: "192.168.30", gateways: []string{"branch"}})
	topology.Host("branch").Forward = true
	lab := newLab(t, topology)
	const key, till = "branch.key", "192.168.30.5"
	secret := mustRun(t, lab, "branch", "openvpn", "--genkey", "secret", "/dev/stdout")
	for _, host := range []string{"branch", "lima-b"} {
		if err := lab.World().Host(host).WriteFile(key, []byte(secret), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	mustRun(t, lab, "lima-a", "ip", "route", "add", "default", "via", "203.0.113.254")
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24", "")
	mustEnrol(t, lab, "lima-a", "lima", "192.168.2.0/24", "")
	mustEnrol(t, lab, "lima-b", "lima", "192.168.2.0/24 192.168.30.0/24", `announce: [{prefix: 192.168.2.0/24, priority: 9}]
openvpn:
  - {name: branch, mode: static, listen: ":1195", tunnel: {local: 10.90.0.1, peer: 10.90.0.2}, key: branch.key, cipher: AES-256-CBC, prefixes: [192.168.30.0/24]}`)
	testwait.True(t, "the prefix of the absent router is unreachable", func() bool { return routeTo(t, lab, "lima-a", till) == "nowhere" })

	if _, err := lab.World().Host("branch").Start(t.Context(), "openvpn", strings.Fields("--dev tun0 --remote 203.0.113.3 1195 --nobind --cipher AES-256-CBC "+
		"--ifconfig 10.90.0.2 10.90.0.1 --route 192.168.0.0 255.255.252.0 --ping 1 --secret "+key)...); err != nil {
		t.Fatal(err)
	}
	reachesBothSites := func() {
		t.Helper()
		for _, to := range []string{"192.168.2.5", "192.168.1.5"} {
			mustPrint(t, lab, "till", " 0% packet loss", "ping -c1 -W1 "+to)
		}
	}
	reachesBothSites()
	mustRoute(t, lab, "lima-a", till, "lan0", "with the router at the standby")
	mustRun(t, lab, "lima-b", meshd, "drain")
	reachesBothSites()

	if err := lab.Kill("lima-b"); err != nil {
		t.Fatal(err)
	}
	testwait.True(t, "the prefix of the dead gateway is unreachable", func() bool { return routeTo(t, lab, "lima-a", till) == "nowhere" })
}
