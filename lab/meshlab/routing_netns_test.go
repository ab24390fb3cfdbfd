//go:build integration && routing

package meshlab_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// TestRecipesWithRealRoutingDaemons runs the blocks of docs/routing.md in the world of meshlab.CampusDrawing.
func TestRecipesWithRealRoutingDaemons(t *testing.T) {
	t.Parallel()
	for _, daemon := range []string{"frr", "bird"} {
		for _, protocol := range []string{"ospf", "bgp"} {
			t.Run(daemon+"-"+protocol, func(t *testing.T) {
				t.Parallel()
				testRecipe(t, daemon, protocol)
			})
		}
	}
}

func testRecipe(t *testing.T, daemon, protocol string) {
	c, err := meshlab.StartCampus(t.Context(), meshd, "../../docs/routing.md")
	if err != nil {
		t.Fatal(err)
	}
	step, began := "start", time.Now()
	next := func(name string) {
		t.Logf("%s: %.1f s", step, time.Since(began).Seconds())
		step, began = name, time.Now()
	}
	defer func() {
		if t.Failed() {
			t.Log("at step: ", step, "\n", c.Logs())
			for _, host := range []string{"router", "gw-a", "gw-b"} {
				out, _ := c.World().Host(host).Run(t.Context(), "sh", "-c", "ip route; ip -6 route; birdc show route || vtysh -c 'show ip route' -c 'show bgp all'")
				t.Logf("%s:\n%s", host, out)
			}
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	shell := func(host, commands string) { t.Helper(); must(c.Shell(t.Context(), host, commands)) }
	nextHop := func(prefix, hop string) { t.Helper(); must(c.AwaitNextHop(testwait.Context(t), prefix, hop)) }
	active := func(n int) {
		t.Helper()
		nextHop("10.200.6.0/24", meshlab.CampusGateways[n].IPv4)
		mustPrint(t, c.Lab, "pc", " 0% packet loss", "ping -c1 -W1 10.200.6.5")
		if protocol == "bgp" {
			mustPrint(t, c.Lab, "pc", " 0% packet loss", "ping -c1 -W1 fd06::5")
		}
	}
	announced := func(prefix string, want bool) {
		t.Helper()
		testwait.Until(t, func() error {
			s := mustStatus(t, c.Lab, "gw-a").Self.Routes
			routes := routesTo(t, c.Lab, "gw-zurich")
			if strings.Contains(routes, prefix) != want ||
				slices.ContainsFunc(s, func(r core.Route) bool { return r.Prefix.String() == prefix }) != want {
				return fmt.Errorf("gw-a announces %v, and gw-zurich has\n%s\nwant %s: %v", s, routes, prefix, want)
			}
			return nil
		})
	}
	must(c.Connect(within(t, testLimit), daemon, protocol))
	active(0)

	next("routes of the site, within the grant")
	shell("router", "ip link add more type veth peer other; ip link set other up; ip link set more up; ip address add 10.99.0.1/24 dev more; ip address add 10.30.2.1/24 dev more")
	mustPrint(t, c.Lab, "gw-a", "via 10.30.0.1", "ip route show 10.99.0.0/24")
	announced("10.30.2.0/24", true)
	announced("10.99.0.0/24", false)
	mustPrint(t, c.Lab, "nas", " 0% packet loss", "ping -c1 -W1 10.30.2.1")
	shell("router", "ip address del 10.30.2.1/24 dev more")
	announced("10.30.2.0/24", false)

	next("a leased line wins, and the mesh is its backup")
	nextHop("10.200.7.0/24", "10.30.0.2")
	if daemon == "frr" && protocol == "ospf" {
		// The standby announces the prefix too, as after a failback until its withdrawal arrives.
		shell("gw-b", "ip route add 10.200.7.0/24 via 169.254.0.109 dev pm0 onlink")
		shell("gw-a", `timeout 120 sh -c "until vtysh -c 'show ip route 10.200.7.0/24' | grep -qF 10.30.0.3; do sleep 0.2; done"`)
	}
	shell("router", "ip address add 10.200.7.254/24 dev more")
	mustPrint(t, c.Lab, "gw-a", "via 10.30.0.1", "ip route get 10.200.7.5")
	shell("gw-b", "ip route flush 10.200.7.0/24 proto boot")
	shell("router", "ip address del 10.200.7.254/24 dev more")
	mustPrint(t, c.Lab, "pc", " 0% packet loss", "ping -c1 -W1 10.200.7.5")

	next("unreachable routes are not redistributed")
	mustWrite(t, c.Lab, "gw-lima", "meshd.yaml", "announce: []\n")
	mustRun(t, c.Lab, "gw-lima", meshd, "reload")
	for _, g := range meshlab.CampusGateways {
		mustPrint(t, c.Lab, g.Host, "No route to host", "ip route get 10.200.7.5")
	}
	nextHop("10.200.7.0/24", "")

	next("drain")
	mustRun(t, c.Lab, "gw-a", meshd, "drain", "--wait", "0")
	active(1)
	mustRun(t, c.Lab, "gw-a", meshd, "drain", "--undo")
	active(0)

	next("meshd is killed")
	must(c.Kill("gw-a"))
	active(1)
	next("meshd is back")
	must(c.RunGateway(testwait.Context(t), "gw-a"))
	active(0)

	next("the uplink fails")
	must(c.World().Host("gw-a").SetLink(t.Context(), "eth0", netlab.Cut, netlab.Cut))
	active(1)
	next("the uplink is back")
	must(c.SetCables(t.Context(), "gw-a", netlab.Link{}))
	active(0)

	next("the machine fails")
	must(c.SetCables(t.Context(), "gw-a", netlab.Cut))
	active(1)
	next("")
}
