//go:build e2ekube

package e2etest

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// kubeadm init is stopped when etcd has data, but the cluster has no add-ons yet.
func TestInterruptedInitIsResetOnlyWithConsent(t *testing.T) {
	d := newDesk(t)
	plane := d.world.Host("master01")
	const hangs = "#!/bin/sh\n[ \"$1 $2\" = 'init --config' ] || exec /usr/bin/kubeadm \"$@\"\n/usr/bin/kubeadm \"$@\" --skip-phases=addon && echo hangs here && sleep 600\n"
	if err := plane.WriteFile(t.Context(), "/usr/local/bin/kubeadm", []byte(hangs), 0o755); err != nil {
		t.Fatal(err)
	}
	if !d.applyUntil(`"output"`, "hangs here") {
		t.Fatal("apply ended before")
	}
	if _, err := plane.Exec(t.Context(), "sh", "-ec", "systemctl stop kubeinit-kubeadm-init; rm /usr/local/bin/kubeadm"); err != nil {
		t.Fatal(err)
	}
	const loss = "DESTRUCTIVE on master01: kubeadm reset"
	if code, out := d.kubeinit("apply", "--yes", "--break-lock"); code != cli.ExitUsage || !strings.Contains(out, loss) || !strings.Contains(out, "--allow-reset master01") {
		t.Fatalf("apply --yes: exit code %d\n%s", code, out)
	}
	if out := d.mustKubeinit("apply", "--yes", "--allow-reset", "master01"); !strings.Contains(out, loss) || !strings.Contains(out, "saved a backup") {
		t.Errorf("apply --allow-reset:\n%s", out)
	}
	d.complete()
	if code, out := d.kubeinit("reset", "master01"); code != cli.ExitUsage {
		t.Fatalf("reset of the only control plane: exit code %d\n%s", code, out)
	}
	if out := d.mustKubeinit("reset", "node01"); !strings.Contains(out, "draining node01") {
		t.Errorf("reset node01:\n%s", out)
	}
	d.gone()
}
