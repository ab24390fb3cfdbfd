//go:build e2ekube

package e2etest

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

// The only control plane is lost, and a machine with another name and address takes its place.
func TestClusterIsRestoredOnANewControlPlane(t *testing.T) {
	d := newWorld(t, kubelab.Options{Hosts: []string{"master01", "master02", "node01"}})
	text := strings.Replace(string(forVersion(d.world.Assets().Version())), "cluster:\n", "cluster:\n  encryptSecrets: true\n", 1)
	text = strings.NewReplacer("master01", "master02", "10.101", "10.102").Replace(text)
	d.writeInventory([]byte(text))
	t.Logf("apply:\n%s", d.mustKubeinit("apply", "--yes"))
	d.on("master02", "kubectl create secret generic canary --from-literal=a=visible")
	const containers = "ctr -n k8s.io tasks ls -q | sort"
	d.on("master02", `kubectl run kept --image "$(kubectl get node node01 -o jsonpath='{.status.images[*].names[*]}' | tr ' ' '\n' | grep -m1 /pause:)" --overrides '{"spec":{"nodeName":"node01"}}' && kubectl wait --for=condition=Ready pod/kept --timeout=90s`)
	kept := strings.TrimPrefix(d.on("master02", "kubectl get pod kept -o jsonpath='{.status.containerStatuses[0].containerID}'"), "containerd://")
	t.Log(d.mustKubeinit("backup", "--out", "planet.age"))

	text = strings.NewReplacer("master02", "master01", "10.102", "10.101").Replace(text)
	d.writeInventory([]byte(text))
	if code, out := d.kubeinit("restore", "--from", "planet.age", "--yes"); code == 0 || !strings.Contains(out, "still reaches an API server") {
		t.Fatalf("while the old control plane runs: exit code %d\n%s", code, out)
	}
	if err := d.world.Host("master02").PowerOff(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Logf("restore:\n%s", d.mustKubeinit("restore", "--from", "planet.age", "--yes"))
	canary := func(key string) {
		t.Helper()
		if got := d.kubectl("get", "secret", "canary", "-o", "jsonpath={.data.a}"); got != "dmlzaWJsZQ==" || !strings.Contains(d.storedSecret("canary"), "k8s:enc:secretbox:v1:"+key) {
			t.Errorf("the Secret is %q, or not encrypted with %s", got, key)
		}
	}
	canary("key1")
	if !strings.Contains(d.on("node01", containers), strings.TrimSpace(kept)) {
		t.Error("the worker's container did not keep running")
	}
	if got := d.kubectl("get", "nodes", "-o", "name"); strings.Contains(got, "master02") {
		t.Errorf("nodes: %s", got)
	}
	// As metrics-server does, kubectl verifies the kubelet against the cluster's CA.
	d.kubectl("--server", "https://192.168.20.101:10250", "get", "--raw", "/healthz")
	if got := d.kubectl("-n", "kube-system", "get", "pods", "-l", "k8s-app=kube-dns", "-o", "jsonpath={.items[*].spec.nodeName}"); !strings.Contains(got, "master01") || !strings.Contains(got, "node01") {
		t.Errorf("CoreDNS runs on %s", got)
	}

	d.writeInventory([]byte(strings.Replace(text, "roles: [worker]", "roles: [worker], labels: {disk: nvme}, taints: ['gpu:PreferNoSchedule']", 1)))
	d.mustKubeinit("apply", "--yes")
	if got := d.kubectl("get", "node", "node01", "-o", "jsonpath={.metadata.labels.disk} {.spec.taints[*].key}"); got != "nvme gpu" {
		t.Errorf("label and taints: %q", got)
	}
	d.writeInventory([]byte(text))
	d.mustKubeinit("apply", "--yes")
	if got := d.kubectl("get", "node", "node01", "-o", "jsonpath={.metadata.labels.disk}{.spec.taints[*].key}"); got != "" {
		t.Errorf("label and taints after their removal: %q", got)
	}

	// In place, after the key was rotated away.
	d.mustKubeinit("backup", "--out", "second.age")
	d.mustKubeinit("etcd", "snapshot", "--out", "second.db")
	d.mustKubeinit("secrets", "rotate")
	if code, out := d.kubeinit("etcd", "restore", "--from", "second.db", "--yes"); code == 0 || !strings.Contains(out, "encrypted with key1") {
		t.Errorf("a snapshot without its key: exit code %d\n%s", code, out)
	}
	if out := d.mustKubeinit("restore", "--from", "second.age", "--yes"); !strings.Contains(out, "DESTRUCTIVE") || !strings.Contains(out, "saved a backup") {
		t.Errorf("restore in place:\n%s", out)
	}
	canary("key1")
	d.complete()
}
