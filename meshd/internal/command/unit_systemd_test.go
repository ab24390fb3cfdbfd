//go:build integration

package command

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/system/meshunit"
)

// TestSystemdUnderstandsTheUnit, and starts it again for as long as it
// takes: at most five starts in ten seconds are the default (DefaultStartLimit in
// systemd-system.conf(5)), after which a unit stays down.
func TestSystemdUnderstandsTheUnit(t *testing.T) {
	t.Parallel()
	unit := meshunit.Text("/bin/true") // verify needs a program that exists
	path := filepath.Join(t.TempDir(), "meshd.service")
	if err := os.WriteFile(path, []byte(unit), 0o644); err != nil {
		t.Fatal(err)
	}
	killSwitch := filepath.Join(filepath.Dir(path), meshunit.KillSwitchName)
	if err := os.WriteFile(killSwitch, []byte(meshunit.KillSwitchText("/bin/true")), 0o644); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), "systemd-analyze", "verify", "--man=no", path, killSwitch).CombinedOutput()
	if err != nil || strings.Contains(string(out), "meshd") {
		t.Errorf("%v\n%s", err, out)
	}
	for _, line := range []string{"Restart=on-failure\n", "RestartSec=5\n"} {
		if !strings.Contains(unit, line) {
			t.Errorf("the unit lacks %s", line)
		}
	}
}
