//go:build e2ekube

package e2etest

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

// Two of three control planes lose their power. What the third knows becomes a cluster
// again, and the others join it when they are back.
func TestClusterIsRestoredAfterTheLossOfItsQuorum(t *testing.T) {
	d := newWorld(t, kubelab.Options{Hosts: []string{"master01", "master02", "master03", "node01"}})
	plane := func(n string) string {
		return "  - {name: master0" + n + ", site: site10, nodeIP: 192.168.10.10" + n + ", roles: [control-plane]}\n"
	}
	one := string(forVersion(d.world.Assets().Version()))
	d.writeInventory([]byte(one + plane("2") + plane("3")))
	d.mustKubeinit("apply", "--yes")
	d.mustKubeinit("etcd", "snapshot", "--out", "early.db")
	d.kubectl("create", "configmap", "kept", "--from-literal=a=b")
	d.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=60s")

	for _, name := range []string{"master02", "master03"} {
		if err := d.world.Host(name).PowerOff(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if code, out := d.kubeinit("etcd", "restore", "--from", "early.db", "--yes"); code == 0 || !strings.Contains(out, "--dead master02") {
		t.Errorf("without --dead: exit code %d\n%s", code, out)
	}
	t.Logf("snapshot without a quorum:\n%s", d.mustKubeinit("etcd", "snapshot", "--out", "now.db"))
	began := time.Now()
	t.Logf("restore:\n%s", d.mustKubeinit("etcd", "restore", "--from", "now.db", "--dead", "master02,master03", "--yes"))
	t.Logf("restored in %v", time.Since(began))
	if got := d.kubectl("get", "configmap", "kept", "-o", "jsonpath={.data.a}"); got != "b" {
		t.Errorf("the configmap has %q", got)
	}
	if got := d.kubectl("get", "nodes", "-o", "name"); strings.Contains(got, "master02") || strings.Contains(got, "master03") {
		t.Errorf("nodes: %s", got)
	}
	for i, n := range []string{"2", "3"} {
		if err := d.world.Host("master0" + n).PowerOn(t.Context()); err != nil {
			t.Fatal(err)
		}
		d.writeInventory([]byte(one + plane("2") + strings.Repeat(plane("3"), i)))
		if code, out := d.kubeinit("apply", "--yes"); code == 0 || !strings.Contains(out, "master0"+n+" was removed from etcd") {
			t.Errorf("apply with the old data: exit code %d\n%s", code, out)
		}
		d.mustKubeinit("reset", "master0"+n)
		d.mustKubeinit("apply", "--yes")
	}
	d.complete()

	// Back to before the configmap, with all three.
	t.Logf("restore of all:\n%s", d.mustKubeinit("etcd", "restore", "--from", "early.db", "--yes"))
	if got := d.kubectl("get", "configmap", "kept", "--ignore-not-found", "-o", "name"); got != "" {
		t.Errorf("%s is younger than the snapshot", got)
	}
	d.mustKubeinit("apply", "--yes")
	d.complete()
	d.gone()
}
