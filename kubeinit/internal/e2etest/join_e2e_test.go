//go:build e2ekube

package e2etest

import (
	"slices"
	"strings"
	"testing"
)

// The worker's join fails in the first apply, and the control plane stays. master02 is left out for the next scenario.
func failedWorkerIsRolledBack(t *testing.T, c *cluster) {
	c.ensureClean()
	complete := c.operatorFile("cluster.yaml")
	c.writeInventory([]byte(strings.Replace(complete, c.world.TutorialHost("master02"), "", 1)))
	defer c.writeInventory([]byte(complete))
	const fails = "#!/bin/sh\n/usr/bin/kubeadm \"$@\" || exit\n[ \"$1\" != join ] || { echo injected join failure >&2; exit 7; }\n"
	node := c.world.Host("node01")
	if err := node.WriteFile(t.Context(), "/usr/local/bin/kubeadm", []byte(fails), 0o755); err != nil {
		t.Fatal(err)
	}
	code, out := c.kubeinit("apply", "--yes")
	if code != 1 {
		t.Fatalf("exit code %d\n%s", code, out)
	}
	for _, want := range []string{"failed: join/node01/kubeadm on node01", "exit status: 7", "injected join failure", "rolled back: join/node01/kubeadm"} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}
	if kept := c.mustKubeinit("report"); !strings.HasPrefix(kept, "run 1 of planet: failed after ") || !strings.Contains(kept, "    rolled back: join/node01/kubeadm") {
		t.Errorf("report:\n%s", kept)
	}
	if got := strings.Fields(c.kubectl("get", "nodes", "-o", "name")); !slices.Equal(got, []string{"node/master01"}) {
		t.Errorf("nodes %q, want master01 alone", got)
	}
	if out, err := node.Exec(t.Context(), "sh", "-c", "ls -A /etc/kubernetes /var/lib/kubelet 2>/dev/null; ip link show pmpods0 2>/dev/null; true"); err != nil || strings.Contains(out, "conf") || strings.Contains(out, "pmpods0") {
		t.Errorf("the worker has %q, %v", out, err)
	}
	if _, err := node.Exec(t.Context(), "rm", "/usr/local/bin/kubeadm"); err != nil {
		t.Fatal(err)
	}
	c.mustKubeinit("apply", "--yes")
	c.assertConverged()
}

// The first join of master02 fails after the host has become an etcd member. This scenario must precede the first call
// of ensureInstalled, which would join master02.
func controlPlaneJoinIsRetried(t *testing.T, c *cluster) {
	const failsOnce = "#!/bin/sh\n/usr/bin/kubeadm \"$@\" || exit\n[ \"$1\" != join ] || [ -e /root/failed ] || { touch /root/failed; echo injected join failure >&2; exit 7; }\n"
	plane := c.world.Host("master02")
	if err := plane.WriteFile(t.Context(), "/usr/local/bin/kubeadm", []byte(failsOnce), 0o755); err != nil {
		t.Fatal(err)
	}
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, "try 1 of 3: ") {
		t.Errorf("the first join did not fail:\n%s", out)
	}
	if _, err := plane.Exec(t.Context(), "rm", "/usr/local/bin/kubeadm", "/root/failed"); err != nil {
		t.Fatal(err)
	}
	if members := strings.Count(c.etcdctl("master01", "member", "list"), ", started, "); members != 2 {
		t.Errorf("%d members of etcd have started, want 2", members)
	}
	c.installed = true
	c.assertConverged()
}
