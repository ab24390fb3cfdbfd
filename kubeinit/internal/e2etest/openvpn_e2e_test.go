//go:build e2ekube

package e2etest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// behindOpenVPN adds site 30, behind a router with OpenVPN, to an inventory of two hosts.
func behindOpenVPN(inventory []byte) []byte {
	text := strings.Replace(string(inventory), "\nhosts:\n", `
  - name: site30
    prefixes: [192.168.30.0/24]
    mesh: openvpn
    via: gw10
    router: {address: 192.168.30.1, interface: `+kubelab.OpenVPNInterface+`}
hosts:
`, 1)
	return []byte(text + "  - {name: node03, site: site30, nodeIP: 192.168.30.101, roles: [worker]}\n")
}

func TestNetworkWithAnOpenVPNRouter(t *testing.T) {
	c := newCluster(t, kubelab.Options{Hosts: []string{"master01", "node01", "node03"}, OpenVPN: "gw10"})
	c.writeInventory(behindOpenVPN(twoHostInventory(c.world.Assets().Version())))

	lines := kubelab.Instructions(c.mustKubeinit("plan"))
	t.Logf("instructions of the plan:\n%s", lines)
	for _, want := range []string{
		"meshd grants add gw-10 10.64.128.0/18\n", "prefixes: [192.168.30.0/24, 10.64.128.0/18]\n",
		"set protocols static route 10.64.128.0/24 next-hop 192.168.30.101\n", "ip route replace 10.64.128.0/24 via 192.168.30.101\n",
	} {
		if !strings.Contains(lines, want) {
			t.Errorf("no %q", want)
		}
	}
	if code, out := c.kubeinit("check"); code != 3 || !strings.Contains(out, "gw10 may not announce 10.64.128.0/18") {
		t.Errorf("check before anything is typed: exit code %d\n%s", code, out)
	}
	c.followInstructions(lines)
	c.gatewaysBefore = c.gatewaySnapshots() // reset keeps the manual configuration
	if code, out := c.kubeinit("check"); code != 0 {
		t.Errorf("check after it was typed: exit code %d\n%s", code, out)
	}
	if strings.Contains(c.mustKubeinit("plan"), "meshd grants add") {
		t.Error("plan still wants what was typed")
	}
	began := time.Now()
	c.mustKubeinit("apply", "--yes")
	t.Logf("apply took %.0f s", time.Since(began).Seconds())
	c.assertConverged()
	c.assertOpenVPNSiteHealthy()
	c.assertMissingRoutesAreReported()
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") || kubelab.Instructions(out) != "" {
		t.Errorf("apply of what is complete:\n%s", out)
	}
	c.resetAndAssertClean()
	c.deleteRouterRoutes(lines)
}

func (c *cluster) followInstructions(lines string) {
	c.t.Helper()
	if err := c.world.Type(c.t.Context(), lines); err != nil {
		c.t.Fatal(err)
	}
}

// assertOpenVPNSiteHealthy checks that the pods of all sites reach each other, and that logs and exec work behind the
// router.
func (c *cluster) assertOpenVPNSiteHealthy() {
	c.t.Helper()
	pods := c.deployWeb(3)
	addresses := map[string]string{}
	for node, pod := range pods {
		addresses[node] = c.kubectl("get", "pod", pod, "-o", "jsonpath={.status.podIP}")
	}
	reached := 0
	for from, pod := range pods {
		for to, address := range addresses {
			if from == to {
				continue
			}
			out, err := c.kubectlOn("master01", "exec", pod, "--", "/web", "-get", "http://"+address+":8080/")
			if err != nil || !strings.Contains(out, "node="+to) {
				c.t.Errorf("pod on %s requests %s on %s: %q, %v", from, address, to, out, err)
				continue
			}
			reached++
		}
	}
	c.t.Logf("%d of 6 ordered pairs of pods answer", reached)
	if out, err := c.kubectlOn("master01", "logs", pods["node03"]); err != nil {
		c.t.Errorf("logs from node03: %v\n%s", err, out)
	}
	out, err := c.kubectlOn("master01", "exec", pods["node03"], "--", "/web", "-get", "http://web.default.svc.cluster.local:8080/")
	if err != nil || !strings.Contains(out, "node=") {
		c.t.Errorf("a Service by its name, on node03: %q, %v", out, err)
	}
	c.assertPodMTU()
}

// assertPodMTU sends packets of the pod network's MTU from node03 to the other nodes.
func (c *cluster) assertPodMTU() {
	c.t.Helper()
	node := c.world.Host("node03")
	mtu, err := node.Exec(c.t.Context(), "sh", "-c",
		"jq '.plugins[0].mtu' /etc/cni/net.d/10-planetmesh.conflist; ip route show 10.64.0.0/14 | grep -o 'mtu [0-9]*'")
	if err != nil {
		c.t.Fatal(err)
	}
	f := strings.Fields(mtu) // 1420 mtu 1420
	if len(f) != 3 || f[0] != f[2] {
		c.t.Fatalf("MTU of pods and of the route to those of other sites: %q", mtu)
	}
	for _, to := range []string{"192.168.10.101", "192.168.20.101"} {
		if out, err := node.Exec(c.t.Context(), "sh", "-c", fmt.Sprintf("ping -n -c 3 -w 5 -M do -s $((%s - 28)) %s", f[0], to)); err != nil {
			c.t.Errorf("packets of %s bytes to %s: %v\n%s", f[0], to, err, out)
		}
	}
	c.t.Logf("packets of %s bytes pass", f[0])
}

// assertMissingRoutesAreReported deletes routes of the router, as a reboot does, and follows the instructions of
// status.
func (c *cluster) assertMissingRoutesAreReported() {
	c.t.Helper()
	if code, out := c.kubeinit("status"); code != 0 || kubelab.Instructions(out) != "" {
		c.t.Errorf("status: exit code %d\n%s", code, out)
	}
	for _, lost := range []string{"10.64.128.0/24", "10.64.0.0/14"} {
		router := c.world.Host(kubelab.OpenVPNRouter)
		if _, err := router.Exec(c.t.Context(), "ip", "route", "del", lost); err != nil {
			c.t.Fatal(err)
		}
		code, out := c.kubeinit("status")
		if code != 3 || !strings.Contains(out, "no reply from the pods of node03") {
			c.t.Errorf("the router lost %s: exit code %d\n%s", lost, code, out)
		}
		lines := kubelab.Instructions(out)
		if strings.Contains(lines, "meshd grants add") || strings.Contains(lines, "prefixes:") {
			c.t.Errorf("the instructions repeat existing configuration:\n%s", lines)
		}
		c.followInstructions(lines)
		if code, out := c.kubeinit("status"); code != 0 {
			c.t.Errorf("%s is typed again: exit code %d\n%s", lost, code, out)
		}
	}
}

// deleteRouterRoutes deletes the routes that the instructions added.
func (c *cluster) deleteRouterRoutes(lines string) {
	c.t.Helper()
	var routes []string
	for line := range strings.Lines(lines) {
		if f := strings.Fields(line); len(f) > 3 && slices.Equal(f[:3], []string{"ip", "route", "replace"}) {
			routes = append(routes, strings.Replace(strings.TrimSpace(line), "replace", "del", 1))
		}
	}
	if len(routes) == 0 {
		c.t.Fatalf("no routes in\n%s", lines)
	}
	if _, err := c.world.Host(kubelab.OpenVPNRouter).Exec(c.t.Context(), "sh", "-ec", strings.Join(routes, "\n")); err != nil {
		c.t.Error(err)
	}
}
