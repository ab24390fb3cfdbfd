//go:build e2ekube

package e2etest

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// referenceNodes are the nodes of the reference deployment and their addresses.
var referenceNodes = map[string]string{
	"master01": "192.168.10.101", "master02": "192.168.10.102", "master03": "192.168.10.103",
	"node01": "192.168.20.101", "node02": "192.168.20.102", "node03": "192.168.30.101", "node04": "192.168.30.102",
}

// newReference starts the reference deployment, with the inventory of the demo.
func newReference(t *testing.T, endpoint string, without ...string) *cluster {
	t.Helper()
	c := newCluster(t, kubelab.Options{Version: "1.34"})
	c.writeInventory(referenceInventory(t, endpoint, without...))
	return c
}

// referenceInventory is the inventory of the demo without some hosts.
func referenceInventory(t *testing.T, endpoint string, without ...string) []byte {
	t.Helper()
	text, err := os.ReadFile("../../../lab/demo/kube/inventory.yaml")
	if err != nil {
		t.Fatal(err)
	}
	text = bytes.Replace(text, []byte("endpoint: proxy"), []byte("endpoint: "+endpoint), 1)
	lines := slices.DeleteFunc(strings.SplitAfter(string(text), "\n"), func(line string) bool {
		return slices.ContainsFunc(without, func(name string) bool { return strings.Contains(line, "{name: "+name+",") })
	})
	return []byte(strings.Join(lines, ""))
}

func TestReferenceClusterSurvivesKillsAndALostControlPlane(t *testing.T) {
	testwait.Timed(t)
	c := newReference(t, "proxy")
	for _, words := range [][]string{
		{`"phase":"init"`, `"output"`, "certs"},
		{`"phase":"join-cp"`, `"output"`, "etcd"},
		{`"host":"node03"`, `"step":"podnet/`, `"done"`},
	} {
		t.Logf("apply is killed at %v", words)
		if !c.killAt("apply", words...) {
			t.Error("kubeinit ended before the kill")
		}
	}
	c.mustKubeinit("apply", "--yes", "--break-lock")
	c.assertHealthy()
	c.failControlPlane("master01")

	t.Log("master01 is removed as a dead host, and joins again as a new machine")
	c.mustKubeinit("reset", "--dead", "master01", "--break-lock")
	if out, err := c.kubectlOn("master02", "get", "nodes", "-o", "name"); err != nil || strings.Contains(out, "master01") {
		t.Errorf("nodes without master01: %q, %v", out, err)
	}
	c.powerOn("master01")
	c.mustKubeinit("reset", "master01", "--yes")
	c.mustKubeinit("apply", "--yes")
	c.assertHealthy()
	c.resetAndAssertClean()
}

func TestReferenceClusterBehindHAProxyGrows(t *testing.T) {
	testwait.Timed(t)
	c := newReference(t, "haproxy", "master03", "node04")
	c.mustKubeinit("apply", "--yes")
	if got := strings.Fields(c.kubectl("get", "nodes", "-o", "name")); len(got) != 5 {
		t.Errorf("nodes %q, want five", got)
	}
	c.writeInventory(referenceInventory(t, "haproxy"))
	c.mustKubeinit("apply", "--yes")
	c.writeInventory(referenceInventory(t, "haproxy", "node04"))
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, "node node04 is not in the inventory") {
		t.Errorf("node04 is missing in the inventory:\n%s", out)
	}
	c.assertServicesReachable(len(c.deployWeb(len(referenceNodes))))
	c.writeInventory(referenceInventory(t, "haproxy"))
	c.mustKubeinit("apply", "--yes") // the decisions name it again
	c.assertHealthy()
	c.failControlPlane("master01")
	c.powerOn("master01")
	c.awaitNodesReady()
	c.mustKubeinit("apply", "--yes") // another member leads etcd since
	c.assertHealthy()
	c.resetAndAssertClean()
}

// assertHealthy checks the nodes of the reference cluster, logs and exec from every control plane, and Services from
// every site.
func (c *cluster) assertHealthy() {
	c.t.Helper()
	c.awaitNodesReady()
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		c.t.Errorf("another apply:\n%s", out)
	}
	got := map[string]string{}
	for line := range strings.Lines(c.kubectl("get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.addresses[?(@.type=="InternalIP")].address}{"\n"}{end}`)) {
		name, address, _ := strings.Cut(strings.TrimSpace(line), " ")
		got[name] = address
	}
	if fmt.Sprint(got) != fmt.Sprint(referenceNodes) {
		c.t.Errorf("InternalIPs %v, want %v", got, referenceNodes)
	}
	pods := c.deployWeb(len(referenceNodes))
	for _, plane := range []string{"master01", "master02", "master03"} {
		for node, pod := range pods {
			if out, err := c.kubectlOn(plane, "logs", pod); err != nil {
				c.t.Errorf("logs of %s from %s: %v\n%s", node, plane, err, out)
			}
			out, err := c.kubectlOn(plane, "exec", pod, "--", "/web", "-get", "http://web.default.svc.cluster.local:8080/")
			if err != nil || !strings.Contains(out, "node=") {
				c.t.Errorf("exec on %s from %s, a Service by its name: %q, %v", node, plane, out, err)
			}
		}
	}
	c.assertServicesReachable(len(pods))
}

// assertServicesReachable checks that every site reaches all pods through the NodePort and the ClusterIP, and checks
// each hostPort.
func (c *cluster) assertServicesReachable(pods int) {
	c.t.Helper()
	service := c.kubectl("get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")
	for _, from := range []struct{ host, address string }{
		{"lb", "192.168.20.101:30080"}, {"gw20", "192.168.30.101:30080"}, {"gw30", "192.168.10.101:30080"},
		{"master02", service + ":8080"}, {"node02", service + ":8080"}, {"node04", service + ":8080"},
	} {
		c.assertReachesAllPods(from.host, from.address, pods)
	}
	for node, address := range referenceNodes { // a port of the host leads to the pod there
		out, err := c.world.Host("gw20").Exec(c.t.Context(), "curl", "-sS", "--max-time", "5", "http://"+address+":8081/")
		if err != nil || !strings.Contains(out, "node="+node+" ") {
			c.t.Errorf("from gw20 to port 8081 of %s: %q, %v", node, out, err)
		}
	}
}

// assertReachesAllPods sends rounds of 80 requests to a Service until one round reaches all pods, because kube-proxy
// may not have the last endpoint yet. No request of any round may fail.
func (c *cluster) assertReachesAllPods(from, address string, pods int) {
	c.t.Helper()
	testwait.Until(c.t, func() error {
		out, err := c.world.Host(from).Exec(c.t.Context(), "sh", "-c", "for i in $(seq 80); do curl -sS --max-time 5 http://"+address+"/; done")
		nodes := map[string]bool{}
		for line := range strings.Lines(out) {
			_, rest, _ := strings.Cut(line, "node=")
			name, _, _ := strings.Cut(rest, " ")
			nodes[name] = true
		}
		if answers := strings.Count(out, "\n"); err != nil || answers != 80 || nodes[""] {
			c.t.Errorf("from %s to %s: %d answers of 80, of nodes %v: %v", from, address, answers, nodes, err)
			return nil
		}
		if len(nodes) != pods {
			return fmt.Errorf("from %s to %s: answers of nodes %v, want %d nodes", from, address, nodes, pods)
		}
		return nil
	})
}
