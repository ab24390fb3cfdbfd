//go:build e2ekube

package e2etest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// enableIPv6 gives both LANs an IPv6 prefix, which their gateways announce.
func (c *cluster) enableIPv6() {
	c.t.Helper()
	for site, h := range map[string]string{"10": "master01", "20": "node01"} {
		gateway, lan := "gw"+site, "fd00:"+site+"::/64"
		c.on(gateway, "sysctl -qw net.ipv6.conf.all.forwarding=1; ip -6 address add fd00:"+site+"::1/64 dev $(ip -o -4 address show to 192.168."+site+".1 | awk '{ print $2 }') nodad")
		c.on(h, "ip -6 address add fd00:"+site+"::101/64 dev eth0 nodad; ip -6 route add default via fd00:"+site+"::1")
		c.on("gw10", "meshd grants add gw-"+site+" "+lan)
		c.await(testwait.Deadline, gateway+" may announce "+lan, func() (string, bool) {
			out, err := c.world.Host(gateway).Exec(c.t.Context(), "sh", "-c", `echo '{"announce": ["`+lan+`"], "lan": []}' | meshd routeset put lan6 2>&1`)
			return fmt.Sprintf("%s, %v", out, err), err == nil
		})
	}
	c.await(testwait.Deadline, "IPv6 passes between the sites", func() (string, bool) {
		out, err := c.world.Host("node01").Exec(c.t.Context(), "ping", "-n", "-c", "1", "-w", "2", "fd00:10::101")
		return fmt.Sprintf("%s, %v", out, err), err == nil
	})
}

// Pods, Services and nodes have IPv4 and IPv6 addresses.
func TestNetworkWithDualStack(t *testing.T) {
	c := newCluster(t, kubelab.Options{Hosts: []string{"master01", "node01"}})
	c.enableIPv6()
	c.before, c.gatewaysBefore = c.snapshots(), c.gatewaySnapshots()
	text := strings.NewReplacer(
		"  name: planet\n",
		"  name: planet\n  podSupernet: [10.64.0.0/14, \"fd00:128::/48\"]\n  serviceSubnet: [10.96.0.0/16, \"fd00:96::/112\"]\n",
		"[192.168.10.0/24]", `[192.168.10.0/24, "fd00:10::/64"]`, "[192.168.20.0/24]", `[192.168.20.0/24, "fd00:20::/64"]`,
		"nodeIP: 192.168.10.1,", `nodeIP: [192.168.10.1, "fd00:10::1"],`, "nodeIP: 192.168.20.1,", `nodeIP: [192.168.20.1, "fd00:20::1"],`,
		"nodeIP: 192.168.10.101,", `nodeIP: [192.168.10.101, "fd00:10::101"],`, "nodeIP: 192.168.20.101,", `nodeIP: [192.168.20.101, "fd00:20::101"],`,
	).Replace(string(twoHostInventory(c.world.Assets().Version())))
	c.writeInventory([]byte(text))
	t.Logf("apply:\n%s", c.mustKubeinit("apply", "--yes"))
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		t.Errorf("another apply:\n%s", out)
	}

	pods, nodes := c.deployWeb(2), map[string]string{"master01": "fd00:10::101", "node01": "fd00:20::101"}
	addresses := map[string][]string{}
	for name, six := range nodes {
		if got := c.kubectl("get", "node", name, "-o", `jsonpath={.status.addresses[?(@.type=="InternalIP")].address}`); !strings.HasSuffix(got, " "+six) {
			t.Errorf("%s has %q, want %s too", name, got, six)
		}
		addresses[name] = strings.Fields(c.kubectl("get", "pod", pods[name], "-o", "jsonpath={.status.podIPs[*].ip}"))
		if len(addresses[name]) != 2 || !strings.HasPrefix(addresses[name][1], "fd00:128:") {
			t.Errorf("the pod on %s has %q, want an address of each family", name, addresses[name])
		}
	}
	c.kubectl("patch", "service", "web", "-p", `{"spec": {"ipFamilyPolicy": "RequireDualStack"}}`)
	services := strings.Fields(c.kubectl("get", "service", "web", "-o", "jsonpath={.spec.clusterIPs[*]}"))
	if len(services) != 2 {
		t.Fatalf("the Service has %q", services)
	}
	reached := 0
	for from, pod := range pods {
		for to, list := range addresses {
			for _, address := range list {
				if out := c.httpGet(pod, address); !strings.Contains(out, "node="+to) {
					t.Errorf("pod on %s requests %s on %s: %q", from, address, to, out)
					continue
				}
				reached++
			}
		}
		for _, service := range services {
			c.await(testwait.Deadline, "Service "+service+" answers on "+from, func() (string, bool) {
				out := c.httpGet(pod, service)
				return out, strings.Contains(out, "node=")
			})
		}
	}
	t.Logf("%d of 8 paths between pods answer, and the Service at %q", reached, services)
	c.resetAndAssertClean()
}
