//go:build e2ekube

package testbedtest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const twoSites = `sites: [{name: a}, {name: b}], links: [{from: a, to: b, delay: 200ms}]`

// assertDelayedOnce fails unless the RTT is that of twoSites: a delay that is missed or repeated changes it by 200 ms.
func (n *namespace) assertDelayedOnce(from, address string) {
	n.Helper()
	if rtt := n.rtt(from, address); rtt < 390 || rtt > 500 {
		n.Errorf("RTT from %s to %s: %.1f ms, want 400", from, address, rtt)
	}
}

func (n *namespace) assertUnshaped(from, address string) {
	n.Helper()
	if rtt := n.rtt(from, address); rtt == 0 || rtt >= 200 {
		n.Errorf("RTT from %s to %s: %.1f ms, want no delay and no loss", from, address, rtt)
	}
}

func TestInvalidPlanetIsRefusedWithItsField(t *testing.T) {
	n := newNamespace(t)
	for spec, want := range map[string]string{
		strings.Replace(twoSites, "to: b", "to: c", 1):   `spec.links[0]: no site "c"`,
		strings.Replace(twoSites, "200ms", "200", 1):     "spec.links[0].delay",
		strings.Replace(twoSites, "delay", "latency", 1): "spec.links[0].latency",
		twoSites + ", partitions: [{sites: [c]}]":        "spec.partitions[0].sites[0]",
	} {
		if _, err := try("---\n"+planet(spec), n.command("apply", "-f", "-")...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", spec, err, want)
		}
	}
}

func TestPlanetShapesItsNamespaceOnceAndLeavesNothing(t *testing.T) {
	n, other := newNamespace(t), newNamespace(t)
	other.apply(other.pod("outsider", "b", 1, "echo"))
	n.apply(planet(twoSites), n.pod("client", "a", 0, "echo"), n.pod("near", "b", 0, "echo"), n.pod("far", "b", 1, "echo"))
	for _, name := range []string{"near", "far"} {
		n.apply(fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {selector: {name: %[1]s}, ports: [{port: 17947, protocol: UDP}]}}`, name))
	}
	n.kubectl("wait", "--for=condition=Ready", "--timeout=2m", "pods", "--all")
	n.awaitActive(3)
	n.assertUnshaped("client", other.address("outsider"))
	n.assertUnshaped("near", n.address("far"))
	for _, name := range []string{"near", "far"} {
		n.assertDelayedOnce("client", n.address(name))
		n.assertDelayedOnce("client", n.kubectl("get", "service", name, "-o", "jsonpath={.spec.clusterIP}"))
	}

	n.kubectl("delete", "pod", "far")
	n.apply(n.pod("far", "b", 1, "echo"))
	n.await("pod/far", `{.metadata.annotations.planetmesh\.io/in-effect}`, "b")
	n.assertDelayedOnce("client", n.address("far"))

	n.apply(planet(twoSites + ", partitions: [{at: 1s, for: 15s, sites: [b]}]"))
	n.await("planet/p", "{.status.step} {.status.pairsDown}", "1s 2")
	if rtt := n.rtt("client", n.address("far")); rtt != 0 {
		t.Errorf("RTT during the partition: %.1f ms", rtt)
	}
	n.assertUnshaped("client", other.address("outsider"))
	n.await("planet/p", "{.status.step} {.status.pairsDown}", "16s 0")
	n.assertDelayedOnce("client", n.address("far"))

	n.kubectl("delete", "planet/p")
	for _, name := range []string{"client", "near", "far"} {
		n.await("pod/"+name, `{.metadata.annotations.planetmesh\.io/in-effect}{.status.conditions[?(@.type=="planetmesh.io/in-effect")]}`, "")
	}
	n.assertUnshaped("client", n.address("far"))
	for i, pod := range []string{"client", "far"} {
		script := `for ns in /run/netns/*; do if nsenter --net=$ns ip -o address | grep -qF " %s/"; then echo found; nsenter --net=$ns nft list ruleset; fi; done`
		if left := ssh(t, nodeAddress[i], fmt.Sprintf(script, n.address(pod))); left != "found" {
			t.Errorf("left in pod %s:\n%s", pod, left)
		}
	}
}

func TestDelayIsATargetOnARealPath(t *testing.T) {
	slowMesh(t, "100ms")
	n := newNamespace(t)
	n.apply(planet(twoSites), n.pod("a", "a", 0, "echo"), n.pod("b", "b", 1, "echo"))
	n.awaitActive(2)
	// The agents may have probed the path before it became slow. They follow it within eight probes.
	for began := time.Now(); n.rtt("a", n.address("b")) > 450 && time.Since(began) < 20*time.Second; {
		t.Log("the agents subtract the earlier RTT")
	}
	n.assertDelayedOnce("a", n.address("b"))

	n.apply(planet(strings.Replace(twoSites, "200ms", "20ms", 1)))
	n.await("planet/p", "{.status.slowPairCount} {.status.slowPairs[0].from} {.status.slowPairs[0].to} {.status.slowPairs[0].targetMs}", "1 a b 40")

	n.apply(planet(strings.Replace(twoSites, "200ms", "100ms", 1) + ", delayMode: Add"))
	n.awaitActive(2)
	n.assertDelayedOnce("a", n.address("b"))
}

func TestTrafficFlowsUnshapedWithoutTheAgent(t *testing.T) {
	n := newNamespace(t)
	n.apply(planet(twoSites), n.pod("a", "a", 1, "echo"), n.pod("b", "b", 1, "echo"))
	n.awaitActive(2)
	b := n.address("b")
	kill := func() {
		id := run(t, "", "kubectl", "-n", "planet-system", "get", "pods", "-l", "app.kubernetes.io/name=planet-agent",
			"--field-selector", "spec.nodeName="+nodes[1], "-o", "jsonpath={.items[0].status.containerStatuses[0].containerID}")
		ssh(t, nodeAddress[1], "ctr -n k8s.io tasks kill -s KILL "+strings.TrimPrefix(id, "containerd://"))
	}
	kill()
	n.await("planet/p", "{.status.state} {.status.interruptions}", "Active 1")
	n.assertDelayedOnce("a", b)

	kill() // the kubelet now waits 10 s before it starts the agent again
	n.await("planet/p", "{.status.state} {.status.message}", "Degraded node "+nodes[1]+": the agent is not running, so traffic to its pods is unshaped")
	n.assertUnshaped("a", b)
	n.await("planet/p", "{.status.state} {.status.interruptions}", "Active 2")
	n.assertDelayedOnce("a", b)
}

func TestAgentMayWriteOnlyItsOwnReport(t *testing.T) {
	system := []string{"kubectl", "-n", "planet-system"}
	admin := func(args ...string) string { return run(t, "", append(system, args...)...) }
	pod := admin("get", "pods", "-l", "app.kubernetes.io/name=planet-agent", "--field-selector", "spec.nodeName="+nodes[0], "-o", "jsonpath={.items[0].metadata.name}")
	config := filepath.Join(t.TempDir(), "kubeconfig")
	text := fmt.Sprintf(`{"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}], "clusters": [{"name": "c", "cluster": %s}], "users": [{"name": "u", "user": {"token": %q}}]}`,
		admin("config", "view", "--raw", "--minify", "-o", "jsonpath={.clusters[0].cluster}"), admin("create", "token", "planet-agent", "--bound-object-kind=Pod", "--bound-object-name="+pod))
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	agent := func(stdin string, args ...string) error {
		_, err := try(stdin, append(append(system, "--kubeconfig", config), args...)...)
		return err
	}
	write := func(node string) error {
		return agent(fmt.Sprintf(`{"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": %q}}`, node), "apply", "--server-side", "--dry-run=server", "--validate=false", "-f", "-")
	}
	if err := write(nodes[0]); err != nil {
		t.Errorf("its own Lease: %v", err)
	}
	if err := write(nodes[1]); err == nil || !strings.Contains(err.Error(), "only the Lease of its own node") {
		t.Errorf("the Lease of another node: %v", err)
	}
	if err := agent("", "get", "pods"); err == nil || !strings.Contains(err.Error(), "Forbidden") {
		t.Errorf("pods: %v", err)
	}
}
