//go:build e2ekube

package e2etest

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

// singles are three machines that have nothing in common but that they reach each other: as
// at three clouds, they are given addresses that only the mesh knows.
var singles = map[string]string{"master01": "10.77.0.1", "node01": "10.77.0.2", "node03": "10.77.0.3"}

// newSingles starts them, without any mesh.
func newSingles(t *testing.T) *desk {
	t.Helper()
	w, err := kubelab.Start(t.Context(), kubelab.Options{
		Hosts: []string{"master01", "node01", "node03"}, Routed: true, Containerd: kubelab.ContainerdStock, Logf: t.Logf,
	})
	if err != nil {
		t.Fatal(err)
	}
	d := tended(t, w)
	d.before = d.snapshots()
	text, _, _ := bytes.Cut(forVersion(w.Assets().Version()), []byte("sites:\n"))
	text = append(text, `sites:
  - {name: fra, mesh: node}
  - {name: nyc, mesh: node}
  - {name: home, mesh: node}
hosts:
  - {name: master01, site: fra, nodeIP: 10.77.0.1, roles: [control-plane, worker], ssh: {address: 192.168.10.101}}
  - {name: node01, site: nyc, nodeIP: 10.77.0.2, roles: [control-plane, worker], ssh: {address: 192.168.20.101}}
  - {name: node03, site: home, nodeIP: 10.77.0.3, roles: [control-plane, worker], ssh: {address: 192.168.30.101}}
`...)
	d.writeInventory(text)
	return d
}

func TestSingleMachinesWithoutGatewaysAreACluster(t *testing.T) {
	d := newSingles(t)
	if code, out := d.kubeinit("check"); code != 0 || !strings.Contains(out, "master01, node01 and node03 are not in the mesh yet") {
		t.Errorf("check before there is a mesh: exit code %d\n%s", code, out)
	}
	if code, out := d.kubeinit("plan", "--ignore", "typo"); code != 0 || !strings.Contains(out, "--ignore typo matches no finding") {
		t.Errorf("plan runs no preflight: exit code %d\n%s", code, out)
	}
	if out := d.mustKubeinit("plan"); !strings.Contains(out, "foundation of mesh planet") || strings.Contains(out, "kubeadm init") {
		t.Errorf("plan before there is a mesh:\n%s", out)
	}
	if changed := kubelab.DiffAll(d.before, d.snapshots()); len(changed) > 0 {
		t.Errorf("check and plan change:\n%s", strings.Join(changed, "\n"))
	}
	began := time.Now()
	out := d.mustKubeinit("apply", "--yes")
	t.Logf("apply took %.0f s", time.Since(began).Seconds())
	d.recoverable(out)
	if code, out := d.kubeinit("check"); code != 0 {
		t.Errorf("check of the cluster: exit code %d\n%s", code, out)
	}
	d.singlesWork()

	// One leaves, and comes back under its name.
	d.mustKubeinit("reset", "node03")
	if left := kubelab.DiffAll(map[string]string{"node03": d.before["node03"]}, map[string]string{"node03": d.snapshots()["node03"]}); len(left) > 0 {
		t.Errorf("reset leaves on node03:\n%s", strings.Join(left, "\n"))
	}
	d.mustKubeinit("apply", "--yes")
	d.singlesWork()
	d.mustKubeinit("reset", "--yes")
	if left := kubelab.DiffAll(d.before, d.snapshots()); len(left) > 0 {
		t.Errorf("reset leaves:\n%s", strings.Join(left, "\n"))
	}
}

// recoverable checks that the secret of the new mesh is with the operator, and nowhere else.
func (d *desk) recoverable(out string) {
	d.t.Helper()
	found, err := d.world.Operator().Command(d.t.Context(), "sh", "-c", "stat -c '%a %n' planet-*.recovery").Output()
	files := strings.Fields(string(found))
	if err != nil || len(files) != 2 || files[0] != "600" {
		d.t.Fatalf("files with the recovery secret: %q, %v; want one of mode 600\n%s", found, err, out)
	}
	text := d.operatorFile(files[1])
	lines := strings.Fields(text)
	secret := lines[len(lines)-1]
	if strings.Contains(out, secret) {
		d.t.Error("apply prints the recovery secret")
	}
	for name := range singles {
		if found, err := d.world.Host(name).Exec(d.t.Context(), "grep", "-rlF", "-e", secret, "-e", "pm1-", "/var/lib/kubeinit", "/var/log", "/run/log", "/etc"); err == nil {
			d.t.Errorf("%s keeps a secret in %s", name, found)
		}
	}
}

// singlesWork checks nodes, pods and what a further apply would do.
func (d *desk) singlesWork() {
	d.t.Helper()
	if out := d.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		d.t.Errorf("another apply:\n%s", out)
	}
	got := d.kubectl("get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.addresses[?(@.type=="InternalIP")].address}{"\n"}{end}`)
	pods, addresses := d.web(len(singles)), map[string]string{}
	for name, address := range singles {
		if !strings.Contains(got, name+" "+address+"\n") {
			d.t.Errorf("no %s at %s in\n%s", name, address, got)
		}
		addresses[name] = d.kubectl("get", "pod", pods[name], "-o", "jsonpath={.status.podIP}")
	}
	reached := 0
	for from, pod := range pods {
		for to, address := range addresses {
			out, err := d.onPlane("master01", "exec", pod, "--", "/web", "-get", "http://"+address+":8080/")
			if err != nil || !strings.Contains(out, "node="+to) {
				d.t.Errorf("pod on %s asks %s on %s: %q, %v", from, address, to, out, err)
				continue
			}
			reached++
		}
		if out, err := d.onPlane("master01", "exec", pod, "--", "/web", "-get", "http://web.default.svc.cluster.local:8080/"); err != nil {
			d.t.Errorf("a Service by its name, on %s: %q, %v", from, out, err)
		}
	}
	d.t.Logf("%d of %d ordered pairs of pods answer; nodes:\n%s", reached, len(pods)*len(pods), strings.TrimSpace(got))
	for from := range singles {
		for _, to := range singles {
			if out, err := d.world.Host(from).Exec(d.t.Context(), "ping", "-n", "-c", "1", "-w", "3", "-M", "do", "-s", fmt.Sprint(1420-28), to); err != nil {
				d.t.Errorf("full packets from %s to %s: %v\n%s", from, to, err, out)
			}
		}
	}
	if out, err := d.world.Host("node01").Exec(d.t.Context(), "meshd", "status"); err != nil || strings.Contains(out, "warning") {
		d.t.Errorf("meshd status: %v\n%s", err, out)
	}
}
