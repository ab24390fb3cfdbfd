//go:build e2ekube

package e2etest

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// The SSH addresses of two workers are swapped, as after new DHCP leases.
func resetRefusesAnotherNode(t *testing.T, c *cluster) {
	c.ensureInstalled()
	correct := c.operatorFile("cluster.yaml")
	c.writeInventory([]byte(strings.NewReplacer(
		"name: node01,", "name: node01, ssh: {address: 192.168.20.102},",
		"name: node02,", "name: node02, ssh: {address: 192.168.20.101},",
	).Replace(correct)))
	code, out := c.kubeinit("reset", "node01", "--yes")
	t.Logf("reset node01:\n%s", out)
	if code == 0 || !strings.Contains(out, "node02") {
		t.Errorf("exit code %d, want a refusal that names node02", code)
	}
	for _, node := range []string{"node01", "node02"} {
		c.on(node, "ls /etc/kubernetes/kubelet.conf /etc/cni/net.d/10-planetmesh.conflist; ip link show pmpods0; systemctl is-active kubelet")
		if c.kubectl("get", "node", node, "-o", "jsonpath={.spec.unschedulable}") != "" {
			t.Errorf("%s was cordoned", node)
		}
	}
	c.writeInventory([]byte(correct))
	c.assertConverged()
}

func kubeconfigKeepsOtherCredentials(t *testing.T, c *cluster) {
	c.ensureInstalled()
	kubectl := c.world.Assets().Program("kubectl")
	c.onOperator(kubectl, "--kubeconfig", "config", "config", "set-credentials", "production", "--token=only-copy")
	c.mustKubeinit("kubeconfig", "--server", "192.168.10.101", "--out", "config")
	if !strings.Contains(c.operatorFile("config"), "only-copy") {
		t.Error("the credentials of another cluster are lost")
	}
	c.onOperator(kubectl, "--kubeconfig", "config", "get", "node", "node01")
}

// An administrator's files in the kubelet's directory, which kubeadm reset and the rollback empty.
const (
	putOtherFiles = `mkdir /var/lib/kubelet; cd /var/lib/kubelet
mkdir -m 700 seccomp; echo '{}' >'seccomp/an audit.json'; ln -s 'an audit.json' seccomp/default.json; (umask 77; echo '{"auths": {}}' >config.json)`
	showOtherFiles = `cd /var/lib/kubelet; stat -c '%A %U %N' config.json seccomp seccomp/*; cat config.json seccomp/*`
)

// The first run is stopped when it has created only the CA, and the second when etcd has data, but the cluster has no add-ons yet.
func interruptedInitNeedsConsent(t *testing.T, c *cluster) {
	c.ensureClean()
	plane := c.world.Host("master01")
	older := c.on("master01", putOtherFiles+"\n"+showOtherFiles)
	for _, kubeadm := range []string{"true", `/usr/bin/kubeadm "$@" --skip-phases=addon`} {
		hangs := "#!/bin/sh\n[ \"$1 $2\" = 'init --config' ] || exec /usr/bin/kubeadm \"$@\"\n" + kubeadm + " && echo hangs here && sleep 600\n"
		if err := plane.WriteFile(t.Context(), "/usr/local/bin/kubeadm", []byte(hangs), 0o755); err != nil {
			t.Fatal(err)
		}
		if !c.killAt("apply", `"output"`, "hangs here") {
			t.Fatal("apply ended before")
		}
		c.on("master01", "systemctl stop kubeinit-kubeadm-init; rm /usr/local/bin/kubeadm")
	}
	c.on("master01", "touch /var/lib/kubelet/seccomp/later.json")
	const loss = "DESTRUCTIVE on master01: kubeadm reset"
	code, out := c.kubeinit("apply", "--yes", "--break-lock")
	t.Logf("apply --yes:\n%s", out)
	if code != cli.ExitUsage || !strings.Contains(out, loss) || !strings.Contains(out, "--allow-reset master01") {
		t.Fatalf("exit code %d, want a demand for consent", code)
	}
	if !strings.Contains(out, "later.json") || strings.Contains(out, "audit.json") {
		t.Error("the plan must name the file that was added, and no file that was saved")
	}
	if out := c.mustKubeinit("apply", "--yes", "--allow-reset", "master01"); !strings.Contains(out, loss) || !strings.Contains(out, "saved a backup") {
		t.Errorf("apply --allow-reset:\n%s", out)
	}
	c.installed = true
	c.assertConverged()
	if got := c.on("master01", showOtherFiles); got != older {
		t.Errorf("after kubeadm reset the host has\n%swant\n%s", got, older)
	}
	c.mustKubeinit("reset", "--yes", "--no-backup")
	c.installed = false
	if got := c.on("master01", showOtherFiles); got != older {
		t.Errorf("after kubeinit reset the host has\n%swant\n%s", got, older)
	}
	c.on("master01", "rm -r /var/lib/kubelet")
}

// A nightly job goes on writing to the same file after the cluster was reinstalled with another CA.
func backupKeepsThePreviousCluster(t *testing.T, c *cluster) {
	if c.previousBackup == "" {
		c.ensureInstalled()
		c.resetAndAssertClean()
	}
	c.ensureInstalled()
	c.onOperator("cp", c.previousBackup, "nightly.age")
	code, out := c.kubeinit("backup", "--out", "nightly.age")
	t.Logf("backup:\n%s", out)
	if code != cli.ExitUsage || c.operatorFile("nightly.age") != c.operatorFile(c.previousBackup) {
		t.Errorf("exit code %d, want a refusal that leaves the backup of the previous cluster", code)
	}

	c.mustKubeinit("backup", "--out", "current.age")
	first := c.operatorFile("current.age")
	c.mustKubeinit("backup", "--out", "current.age")
	if c.operatorFile("current.age.previous-1") != first {
		t.Error("the previous backup was not kept")
	}
	if c.operatorFile("current.age") == first {
		t.Error("a backup of the same cluster was not replaced")
	}
}

func resetOfOneHost(t *testing.T, c *cluster) {
	c.ensureInstalled()
	if code, out := c.kubeinit("reset", "master01"); code != cli.ExitUsage {
		t.Fatalf("reset of the only control plane: exit code %d\n%s", code, out)
	}
	if out := c.mustKubeinit("reset", "node01", "--yes"); !strings.Contains(out, "draining node01") {
		t.Errorf("reset node01:\n%s", out)
	}
	c.installed = false
}
