//go:build integration

package apiproxy

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestSystemdUnderstandsTheUnits(t *testing.T) {
	unit, err1 := Unit("/bin/true")
	service, timer, err2 := LearnUnits("/bin/true")
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, text := range map[string]string{UnitName: unit, LearnService: service, LearnTimer: timer} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	// 2.0 of 10 is what systemd calls OK; without hardening a unit has 9.6. Being
	// root counts, even without a capability.
	for name, most := range map[string]string{UnitName: "20", LearnService: "30", LearnTimer: ""} {
		path := filepath.Join(dir, name)
		out, err := exec.CommandContext(t.Context(), "systemd-analyze", "verify", "--man=no", path).CombinedOutput()
		if err != nil || strings.Contains(string(out), name) {
			t.Errorf("%v\n%s", err, out)
		}
		if most == "" {
			continue
		}
		out, err = exec.CommandContext(t.Context(), "systemd-analyze", "security", "--offline=yes", "--threshold="+most, path).CombinedOutput()
		if err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	}
}
