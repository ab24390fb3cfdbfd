//go:build e2ekube

package kubelab_test

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

func TestSiteBehindOpenVPNIsInTheMesh(t *testing.T) {
	w := newWorld(t, kubelab.Options{Hosts: []string{"master01", "node01", "node03"}, Meshd: buildMeshd(t), OpenVPN: "gw20"})
	ctx := testwait.Context(t)
	start := time.Now()
	if err := w.StartMesh(ctx, "lab"); err != nil {
		t.Fatal(err)
	}
	t.Logf("the mesh is fully connected after %.1f s", time.Since(start).Seconds())
	if out, err := w.Host("gw20").Exec(ctx, "meshd", "status"); err != nil || !strings.Contains(out, kubelab.OpenVPNAttachment) {
		t.Errorf("gw20 has no attachment: %v\n%s", err, out)
	}
	if p := w.Meshd(kubelab.OpenVPNRouter); p != nil {
		t.Error("the router runs meshd")
	}
	path := mustSSH(t, w, "node03", "ping -c 1 -w 5 -M do -s 1372 192.168.10.101 && ip route get 192.168.10.101", "")
	if !strings.Contains(path, "via 192.168.30.1 ") {
		t.Error(path)
	}
	if out, err := w.Host(kubelab.OpenVPNRouter).Exec(ctx, "ip", "-o", "link", "show", kubelab.OpenVPNInterface); err != nil || !strings.Contains(out, "UP") {
		t.Errorf("tunnel of the router: %q, %v", out, err)
	}
}
