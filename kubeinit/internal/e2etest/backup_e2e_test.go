//go:build e2ekube

package e2etest

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// The only control plane is lost, and a machine with another name and address takes its place.
func TestRecoveryOnANewControlPlane(t *testing.T) {
	c := newTutorialCluster(t, "master01", "master02", "node01")
	text := strings.Replace(c.world.TutorialInventory("master02", "node01"), "cluster:\n", "cluster:\n  encryptSecrets: true\n", 1)
	c.writeInventory([]byte(text))
	t.Logf("apply:\n%s", c.mustKubeinit("apply", "--yes"))
	c.on("master02", "kubectl create secret generic canary --from-literal=a=visible")
	const containers = "ctr -n k8s.io tasks ls -q | sort"
	c.on("master02", `kubectl run kept --image `+kubelab.WebImage+` --overrides '{"spec":{"nodeName":"node01"}}' && kubectl wait --for=condition=Ready pod/kept --timeout=90s`)
	kept := strings.TrimPrefix(c.on("master02", "kubectl get pod kept -o jsonpath='{.status.containerStatuses[0].containerID}'"), "containerd://")
	t.Log(c.mustKubeinit("backup", "--out", "planet.age"))

	text = strings.NewReplacer("master02", "master01", "10.102", "10.101").Replace(text)
	c.writeInventory([]byte(text))
	if code, out := c.kubeinit("restore", "--from", "planet.age", "--yes"); code == 0 || !strings.Contains(out, "still reaches an API server") {
		t.Fatalf("while the old control plane runs: exit code %d\n%s", code, out)
	}
	c.powerOff("master02")
	t.Logf("restore:\n%s", c.mustKubeinit("restore", "--from", "planet.age", "--yes"))
	canary := func(key string) {
		t.Helper()
		if got := c.kubectl("get", "secret", "canary", "-o", "jsonpath={.data.a}"); got != "dmlzaWJsZQ==" || !strings.Contains(c.storedSecret("canary"), "k8s:enc:secretbox:v1:"+key) {
			t.Errorf("the Secret is %q, or not encrypted with %s", got, key)
		}
	}
	canary("key1")
	if !strings.Contains(c.on("node01", containers), strings.TrimSpace(kept)) {
		t.Error("the worker's container did not keep running")
	}
	if got := c.kubectl("get", "nodes", "-o", "name"); strings.Contains(got, "master02") {
		t.Errorf("nodes: %s", got)
	}
	// As metrics-server does, kubectl verifies the kubelet against the cluster's CA.
	c.kubectl("--server", "https://10.77.20.101:10250", "get", "--raw", "/healthz")
	if got := c.kubectl("-n", "kube-system", "get", "pods", "-l", "k8s-app=kube-dns", "-o", "jsonpath={.items[*].spec.nodeName}"); !strings.Contains(got, "master01") || !strings.Contains(got, "node01") {
		t.Errorf("CoreDNS runs on %s", got)
	}

	c.writeInventory([]byte(strings.Replace(text, "roles: [worker]", "roles: [worker], labels: {disk: nvme}, taints: ['gpu:PreferNoSchedule']", 1)))
	c.mustKubeinit("apply", "--yes")
	if got := c.kubectl("get", "node", "node01", "-o", "jsonpath={.metadata.labels.disk} {.spec.taints[*].key}"); got != "nvme gpu" {
		t.Errorf("label and taints: %q", got)
	}
	c.writeInventory([]byte(text))
	c.mustKubeinit("apply", "--yes")
	if got := c.kubectl("get", "node", "node01", "-o", "jsonpath={.metadata.labels.disk}{.spec.taints[*].key}"); got != "" {
		t.Errorf("label and taints after their removal: %q", got)
	}

	// In place, after the key was rotated away.
	c.mustKubeinit("backup", "--out", "second.age")
	c.mustKubeinit("etcd", "snapshot", "--out", "second.db")
	c.mustKubeinit("secrets", "rotate")
	if code, out := c.kubeinit("etcd", "restore", "--from", "second.db", "--yes"); code == 0 || !strings.Contains(out, "encrypted with key1") {
		t.Errorf("a snapshot without its key: exit code %d\n%s", code, out)
	}
	if out := c.mustKubeinit("restore", "--from", "second.age", "--yes"); !strings.Contains(out, "DESTRUCTIVE") || !strings.Contains(out, "saved a backup") {
		t.Errorf("restore in place:\n%s", out)
	}
	canary("key1")
	c.assertConverged()
}
