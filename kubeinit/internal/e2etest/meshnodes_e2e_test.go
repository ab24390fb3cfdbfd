//go:build e2ekube

package e2etest

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// meshNodes are three machines without gateways, as at three cloud providers. Their node addresses exist only in the
// mesh.
var meshNodes = map[string]string{"master01": "10.77.0.1", "node01": "10.77.0.2", "node03": "10.77.0.3"}

// newMeshNodes starts meshNodes without a mesh.
func newMeshNodes(t *testing.T) *cluster {
	t.Helper()
	w, err := kubelab.Start(t.Context(), kubelab.Options{
		Hosts: []string{"master01", "node01", "node03"}, Routed: true, Containerd: kubelab.ContainerdStock, Logf: t.Logf,
	})
	if err != nil {
		t.Fatal(err)
	}
	c := clusterIn(t, w)
	c.before = c.snapshots()
	text, _, _ := bytes.Cut(twoHostInventory(w.Assets().Version()), []byte("sites:\n"))
	text = append(text, `sites:
  - {name: fra, mesh: node}
  - {name: nyc, mesh: node}
  - {name: home, mesh: node}
hosts:
  - {name: master01, site: fra, nodeIP: 10.77.0.1, roles: [control-plane, worker], ssh: {address: 192.168.10.101}}
  - {name: node01, site: nyc, nodeIP: 10.77.0.2, roles: [control-plane, worker], ssh: {address: 192.168.20.101}}
  - {name: node03, site: home, nodeIP: 10.77.0.3, roles: [control-plane, worker], ssh: {address: 192.168.30.101}}
`...)
	c.writeInventory(text)
	return c
}

func TestNetworkWithoutGateways(t *testing.T) {
	c := newMeshNodes(t)
	if code, out := c.kubeinit("check"); code != 0 || !strings.Contains(out, "master01, node01 and node03 are not in the mesh yet") {
		t.Errorf("check before there is a mesh: exit code %d\n%s", code, out)
	}
	if code, out := c.kubeinit("plan", "--ignore", "typo"); code != 0 || !strings.Contains(out, "--ignore typo matches no finding") {
		t.Errorf("plan runs no preflight: exit code %d\n%s", code, out)
	}
	if out := c.mustKubeinit("plan"); !strings.Contains(out, "foundation of mesh planet") || strings.Contains(out, "kubeadm init") {
		t.Errorf("plan before there is a mesh:\n%s", out)
	}
	if changed := kubelab.DiffAll(c.before, c.snapshots()); len(changed) > 0 {
		t.Errorf("check and plan change:\n%s", strings.Join(changed, "\n"))
	}
	began := time.Now()
	out := c.mustKubeinit("apply", "--yes")
	t.Logf("apply took %.0f s", time.Since(began).Seconds())
	c.assertRecoverySecretIsPrivate(out)
	if code, out := c.kubeinit("check"); code != 0 {
		t.Errorf("check of the cluster: exit code %d\n%s", code, out)
	}
	c.assertMeshNodesHealthy()

	// A node leaves, and joins again under the same name.
	c.mustKubeinit("reset", "node03", "--yes")
	if left := kubelab.DiffAll(map[string]string{"node03": c.before["node03"]}, map[string]string{"node03": c.snapshots()["node03"]}); len(left) > 0 {
		t.Errorf("reset leaves on node03:\n%s", strings.Join(left, "\n"))
	}
	c.mustKubeinit("apply", "--yes")
	c.assertMeshNodesHealthy()
	c.mustKubeinit("reset", "--yes")
	if left := kubelab.DiffAll(c.before, c.snapshots()); len(left) > 0 {
		t.Errorf("reset leaves:\n%s", strings.Join(left, "\n"))
	}
}

// assertRecoverySecretIsPrivate checks that only the operator has the recovery secret of the new mesh.
func (c *cluster) assertRecoverySecretIsPrivate(out string) {
	c.t.Helper()
	found, err := c.world.Operator().Command(c.t.Context(), "sh", "-c", "stat -c '%a %n' planet-*.recovery").Output()
	files := strings.Fields(string(found))
	if err != nil || len(files) != 2 || files[0] != "600" {
		c.t.Fatalf("files with the recovery secret: %q, %v; want one of mode 600\n%s", found, err, out)
	}
	text := c.operatorFile(files[1])
	lines := strings.Fields(text)
	secret := lines[len(lines)-1]
	if strings.Contains(out, secret) {
		c.t.Error("apply prints the recovery secret")
	}
	for name := range meshNodes {
		if found, err := c.world.Host(name).Exec(c.t.Context(), "grep", "-rlF", "-e", secret, "-e", "pm1-", "/var/lib/kubeinit", "/var/log", "/run/log", "/etc"); err == nil {
			c.t.Errorf("%s keeps a secret in %s", name, found)
		}
	}
}

// assertMeshNodesHealthy checks nodes, pods and the MTU, and that another apply changes nothing.
func (c *cluster) assertMeshNodesHealthy() {
	c.t.Helper()
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		c.t.Errorf("another apply:\n%s", out)
	}
	got := c.kubectl("get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.addresses[?(@.type=="InternalIP")].address}{"\n"}{end}`)
	pods, addresses := c.deployWeb(len(meshNodes)), map[string]string{}
	for name, address := range meshNodes {
		if !strings.Contains(got, name+" "+address+"\n") {
			c.t.Errorf("no %s at %s in\n%s", name, address, got)
		}
		addresses[name] = c.kubectl("get", "pod", pods[name], "-o", "jsonpath={.status.podIP}")
	}
	reached := 0
	for from, pod := range pods {
		for to, address := range addresses {
			out, err := c.kubectlOn("master01", "exec", pod, "--", "/web", "-get", "http://"+address+":8080/")
			if err != nil || !strings.Contains(out, "node="+to) {
				c.t.Errorf("pod on %s requests %s on %s: %q, %v", from, address, to, out, err)
				continue
			}
			reached++
		}
		if out, err := c.kubectlOn("master01", "exec", pod, "--", "/web", "-get", "http://web.default.svc.cluster.local:8080/"); err != nil {
			c.t.Errorf("a Service by its name, on %s: %q, %v", from, out, err)
		}
	}
	c.t.Logf("%d of %d ordered pairs of pods answer; nodes:\n%s", reached, len(pods)*len(pods), strings.TrimSpace(got))
	for from := range meshNodes {
		for _, to := range meshNodes {
			if out, err := c.world.Host(from).Exec(c.t.Context(), "ping", "-n", "-c", "1", "-w", "3", "-M", "do", "-s", fmt.Sprint(1420-28), to); err != nil {
				c.t.Errorf("full packets from %s to %s: %v\n%s", from, to, err, out)
			}
		}
	}
	if out, err := c.world.Host("node01").Exec(c.t.Context(), "meshd", "status"); err != nil || strings.Contains(out, "warning") {
		c.t.Errorf("meshd status: %v\n%s", err, out)
	}
}
