//go:build e2ekube

package e2etest

import (
	"strings"
	"testing"
	"time"
)

// Two of three control planes lose power. The cluster is restored from the third, and the other two join again.
func snapshotRestoresLostQuorum(t *testing.T, c *cluster) {
	c.ensureInstalled()
	c.mustKubeinit("etcd", "snapshot", "--out", "early.db")
	c.kubectl("create", "configmap", "kept", "--from-literal=a=b")
	c.awaitNodesReady()

	for _, name := range []string{"master02", "master03"} {
		c.powerOff(name)
	}
	if code, out := c.kubeinit("etcd", "restore", "--from", "early.db", "--yes"); code == 0 || !strings.Contains(out, "--dead master02") {
		t.Errorf("without --dead: exit code %d\n%s", code, out)
	}
	t.Logf("snapshot without a quorum:\n%s", c.mustKubeinit("etcd", "snapshot", "--out", "now.db"))
	began := time.Now()
	t.Logf("restore:\n%s", c.mustKubeinit("etcd", "restore", "--from", "now.db", "--dead", "master02,master03", "--yes"))
	t.Logf("restored in %v", time.Since(began))
	if got := c.kubectl("get", "configmap", "kept", "-o", "jsonpath={.data.a}"); got != "b" {
		t.Errorf("the configmap has %q", got)
	}
	if got := c.kubectl("get", "nodes", "-o", "name"); strings.Contains(got, "master02") || strings.Contains(got, "master03") {
		t.Errorf("nodes: %s", got)
	}
	hosts := []string{"master01", "node01"}
	for _, returning := range []struct{ name, refusal string }{
		{"master02", "master02 was removed from etcd"},
		// The inventory lacks master03 while master02 joins, so that apply revokes master03.
		{"master03", "master03 is no longer a member of the mesh: removed [mesh-revoked]"},
	} {
		c.powerOn(returning.name)
		hosts = append(hosts, returning.name)
		c.writeInventory([]byte(c.world.TutorialInventory(hosts...)))
		if code, out := c.kubeinit("apply", "--yes"); code == 0 || !strings.Contains(out, returning.refusal) {
			t.Errorf("apply with the old data: exit code %d\n%s", code, out)
		}
		c.mustKubeinit("reset", returning.name, "--yes")
		c.mustKubeinit("apply", "--yes")
	}
	c.assertConverged()

	// All three members return to the snapshot from before the ConfigMap.
	t.Logf("restore of all:\n%s", c.mustKubeinit("etcd", "restore", "--from", "early.db", "--yes"))
	if got := c.kubectl("get", "configmap", "kept", "--ignore-not-found", "-o", "name"); got != "" {
		t.Errorf("%s is younger than the snapshot", got)
	}
	c.mustKubeinit("apply", "--yes")
	c.assertConverged()
}
