//go:build integration

package meshlab_test

import (
	"errors"
	"fmt"
	"net/netip"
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
	mustRun(t, lab, "gw10", meshd, "killswitch", "--state", lab.StateDir("gw10"))
	mustRoute(t, lab, "gw10", node, "eth0", "at a boot after meshd cleanup")
}

// Without systemd, nothing keeps the owned table of a crashed gateway, so a flush leaves only routes and routing rules.
func TestRoutingAloneHoldsAgainstALongerRouteOnTheUplink(t *testing.T) {
	t.Parallel()
	lab := newExitLab(t)
	sh := func(script string) { mustRun(t, lab, "lima", "sh", "-ec", script) }
	const remote6, listed = "fd01::5", "192.168.1.77"
	mustRun(t, lab, "zurich", meshd, "grants", "add", "gw-zurich", "fd01::/64", "--state", lab.StateDir("zurich"))
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "datapath: userspace\nunencrypted: ["+listed+"/32]")
	mustBeSeenAs(t, lab, "pc", "192.168.1.5", "192.168.2.5")
	mustPrint(t, lab, "lima", "fd01::/64", "ip -6 route show type unreachable")
	mustPrint(t, lab, "lima", "fd01::/64", "cat "+lab.StateDir("lima")+"/hostnet.protection")
	if err := lab.Kill("lima"); err != nil {
		t.Fatal(err)
	}
	sh(`ip route add 192.168.1.0/25 via ` + ispOnLink + `; ip route add fd01::/65 via 2001:db8::100
		ip link add line0 up type veth peer line1; ip link set line1 up; ip route add 192.168.1.64/29 dev line0 proto ospf`)
	mustHold := func(when string) {
		t.Helper()
		sh("nft flush ruleset")
		for addr, want := range map[string]string{
			"192.168.1.5": "nowhere", "192.168.1.5 from 192.168.2.5 iif lan0": "nowhere",
			remote6: "nowhere", remote6 + " from fd02::5 iif lan0": "nowhere",
			"192.168.1.65": "line0", listed: "wan0", web4: "wan0", web6: "wan0",
		} {
			mustRoute(t, lab, "lima", addr, want, when)
		}
	}
	mustHold("after a crash and a flush")
	sh("for f in -4 -6; do ip $f route flush table all proto 109; ip $f rule flush protocol 109; done; ip link set wan0 group default")
	mustRun(t, lab, "lima", meshd, "killswitch", "--state", lab.StateDir("lima"))
	mustHold("after a boot and a flush")
	mustRun(t, lab, "lima", meshd, "cleanup", "--state", lab.StateDir("lima"))
	mustRoute(t, lab, "lima", "192.168.1.5", "wan0", "after meshd cleanup")
}

// A DHCP server chooses the subnet of the uplink. The provider answers for 192.168.1.5, which is a host of the other site.
func TestUplinkSubnetTakesNoForwardedPacketsOfAnotherSite(t *testing.T) {
	t.Parallel()
	for name, bits := range map[string]string{"within": "25", "equal": "24", "around": "23"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			lab := newExitLab(t)
			sh := func(host, script string) { mustRun(t, lab, host, "sh", "-ec", script) }
			const remote, router, listed = "192.168.1.5", "192.168.1.100", "192.168.1.77"
			sh("isp", "for a in "+remote+" "+router+" "+listed+"; do ip address add $a/"+bits+" dev wan0; done")
			sh("isp", `nft 'table ip clear { chain c { type filter hook prerouting priority raw;
				ip daddr `+remote+` ip length 528 counter; }; }'`)
			sh("lima", "ip address add 192.168.1.99/"+bits+" dev wan0; ip route replace default via "+router)
			mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "unencrypted: ["+listed+"/32]")
			mustPrint(t, lab, "lima", "1 of 1 other gateways up", meshd+" health")
			mustPrint(t, lab, "lima", "192.168.1.0/24", "cat "+lab.StateDir("lima")+"/hostnet.protection")
			mustDrop := func(when string) {
				t.Helper()
				sh("pc", "ping -c1 -W1 -s500 "+remote+" || true")
				if counted := mustRun(t, lab, "isp", "nft", "list", "table", "ip", "clear"); !strings.Contains(counted, "packets 0 ") {
					t.Fatalf("%s, the provider gets packets for the other site:\n%s", when, counted)
				}
			}
			mustHold := func(when string) {
				t.Helper()
				mustDrop(when)
				sh("pc", "ping -c1 -W5 "+router+"; ping -c1 -W5 "+listed)
				sh("lima", "ping -c1 -W5 "+remote)
				sh("isp", "ping -c1 -W5 -I "+remote+" 192.168.1.99")
			}
			mustHold("while meshd runs")
			if err := lab.Stop(testwait.Context(t), "lima"); err != nil {
				t.Fatal(err)
			}
			mustHold("after a stop")
			sh("lima", `nft delete table inet planetmesh-pm0; ip link set wan0 group default
				for f in -4 -6; do ip $f route flush table all proto 109; ip $f rule flush protocol 109; done`)
			mustRun(t, lab, "lima", meshd, "killswitch", "--state", lab.StateDir("lima"))
			mustHold("at boot")
			sh("lima", "ip route delete default; ip -6 route delete default")
			if err := lab.Run(testwait.Context(t), "lima"); err != nil {
				t.Fatal(err)
			}
			mustPrint(t, lab, "lima", "1 of 1 other gateways up", meshd+" health")
			mustDrop("with a lease that has no default route")
		})
	}
}

func TestCleanupNeedsNoState(t *testing.T) {
	t.Parallel()
	for name, removal := range map[string]string{"no directory": `rm -r "$0"`, "an empty directory": `rm -r "$0"/*`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			lab := newExitLab(t)
			lima, state := lab.World().Host("lima"), lab.StateDir("lima")
			before, err := lima.Snapshot(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "exitNode: zurich")
			mustBeSeenAs(t, lab, "pc", "192.168.1.5", "192.168.2.5")
			mustPrint(t, lab, "lima", "belongs to another process", meshd+" cleanup --state missing")
			if err := lab.Stop(testwait.Context(t), "lima"); err != nil {
				t.Fatal(err)
			}
			mustRun(t, lab, "lima", "sh", "-ec", removal, state)
			mustRun(t, lab, "lima", meshd, "cleanup", "--state", state)
			after, err := lima.Snapshot(t.Context())
			if diff := netlab.DiffSnapshots(before, after); err != nil || diff != nil {
				t.Errorf("cleanup has left %q: %v", diff, err)
			}
			mustRun(t, lab, "lima", "test", "!", "-e", "missing")
		})
	}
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

	// A route of dhclient diverts only the packets of a second ping.
	mustRun(t, lab, "lima", "ip", "route", "add", "192.168.1.128/25", "via", ispOnLink)
	if _, err := lab.World().Host("pc").Start(t.Context(), "ping", "-i0.2", "192.168.1.200"); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, func() error { return lab.Shell(t.Context(), "lima", "if "+meshd+" health; then exit 1; fi") })
	mustPrint(t, lab, "lima", "routes some packets for other sites to an uplink", meshd+" health")
	if counted := mustRun(t, lab, "isp", "nft", "list", "table", "ip", "clear"); !strings.Contains(counted, "packets 0 ") {
		t.Errorf("the provider gets the diverted packets:\n%s", counted)
	}
}

func TestGatewayWithKeepHostEnforcesTheACL(t *testing.T) {
	t.Parallel()
	lab := newExitLab(t)
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "keepHost: true\nacl: [deny from any to any tcp 80]")
	mustPrint(t, lab, "pc", " 0% packet loss", "ping -c1 -W1 192.168.1.5")
	mustPrint(t, lab, "lima", "dport 80", "nft list chain inet planetmesh-pm0 judged")
}

// rentedServers has the hosts server and late, which have public addresses and a provider that counts and drops the packets for
// private addresses. office has a public address too, announces a LAN, and has a container network. inside has only a private
// address, in a network to which the provider's router leads.
func rentedServers() netlab.Topology {
	iface := func(network, name, addr string) netlab.Iface {
		return netlab.Iface{Net: network, Name: name, Addrs: []netip.Prefix{netip.MustParsePrefix(addr)}}
	}
	var t netlab.Topology
	for _, n := range [][2]string{
		{"wan", "198.51.100.0/24"}, {"lan", "192.168.7.0/24"}, {"containers", "172.17.0.0/16"}, {"campus", "10.7.0.0/24"},
	} {
		t.Nets = append(t.Nets, netlab.Net{Name: n[0], Prefixes: []netip.Prefix{netip.MustParsePrefix(n[1])}})
	}
	provider := []netip.Addr{netip.MustParseAddr("198.51.100.254")}
	t.Hosts = []netlab.HostSpec{
		{Name: "server", Interfaces: []netlab.Iface{iface("wan", "eth0", "198.51.100.1/24")}, Gateways: provider},
		{Name: "late", Interfaces: []netlab.Iface{iface("wan", "eth0", "198.51.100.2/24")}, Gateways: provider},
		{Name: "office", Gateways: provider, Interfaces: []netlab.Iface{
			iface("wan", "eth0", "198.51.100.3/24"), iface("lan", "eth1", "192.168.7.1/24"), iface("containers", "eth2", "172.17.0.1/16"),
		}},
		{
			Name: "inside", Interfaces: []netlab.Iface{iface("campus", "eth0", "10.7.0.2/24")},
			Gateways: []netip.Addr{netip.MustParseAddr("10.7.0.254")},
		},
		{
			Name: "provider", Forward: true,
			Interfaces: []netlab.Iface{iface("wan", "eth0", "198.51.100.254/24"), iface("campus", "eth1", "10.7.0.254/24")},
			Firewall: `table inet provider {
 counter private {}
 chain prerouting {
  type filter hook prerouting priority -300;
  iifname eth0 ip daddr { 172.16.0.0/12, 192.168.0.0/16 } counter name private drop
 }
}
`,
		},
	}
	return t
}

// siteOn returns a gateway whose site has the name of its host.
func siteOn(host, prefix string) meshlab.Gateway {
	return meshlab.Gateway{Host: host, Site: host, Prefixes: []netip.Prefix{netip.MustParsePrefix(prefix)}}
}

func TestNoProbeForAPrivateAddressGoesToTheProvider(t *testing.T) {
	t.Parallel()
	for _, device := range []string{"tun", "netstack"} {
		t.Run(device, func(t *testing.T) {
			t.Parallel()
			lab := newLab(t, rentedServers())
			ctx := testwait.Context(t)
			check := func(_ string, err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			run := func(host, config string) {
				t.Helper()
				check("", lab.World().Host(host).WriteFile("meshd.yaml", []byte(config), 0o600))
				check("", lab.Run(ctx, host, "--config", lab.World().Host(host).Dir()+"/meshd.yaml"))
			}
			add := func(issuer, host, address string) {
				t.Helper()
				ticket, err := lab.Ticket(ctx, issuer, siteOn(host, address))
				check("", err)
				check(lab.Join(ctx, host, ticket))
				run(host, "device: "+device+"\nrelay: off\n")
			}
			// The office's record and its tickets have an address in its own grant, and the address of the container network.
			check(lab.Init(ctx, "acme", siteOn("office", "192.168.7.0/24")))
			run("office", "relay: off\nendpoints: [192.168.7.1:17946, 172.17.0.1:17946, 198.51.100.3:17946]\n")
			add("office", "server", "10.9.0.1/32")
			add("office", "inside", "10.9.0.2/32") // the others reach it only by their default routes
			add("office", "late", "10.9.0.3/32")
			othersUp(t, lab, "office", "server", "inside", "late")
			if packets, err := lab.ResetCounter(ctx, "provider", "inet provider private"); packets != 0 || err != nil {
				t.Errorf("the provider got %d packets for private addresses: %v", packets, err)
			}
		})
	}
}

func TestJoinSendsToAPrivateAddressOnlyAlongASpecificRoute(t *testing.T) {
	t.Parallel()
	lab := newLab(t, rentedServers())
	ctx := testwait.Context(t)
	if err := lab.Up(ctx, "acme", []meshlab.Gateway{siteOn("inside", "10.9.0.2/32")}); err != nil {
		t.Fatal(err)
	}
	ticket, err := lab.Ticket(ctx, "inside", siteOn("server", "10.9.0.1/32"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := lab.Join(ctx, "server", ticket); err == nil || !strings.Contains(err.Error(), "public default route") {
		t.Fatalf("a join by the default route: %v", err)
	}
	mustRun(t, lab, "server", "ip", "route", "add", "10.0.0.0/8", "via", "198.51.100.254")
	if _, err := lab.Join(ctx, "server", ticket); err != nil {
		t.Fatal(err)
	}
}
