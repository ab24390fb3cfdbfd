package command

import (
	"testing"
	"testing/fstest"
)

func TestNextCommandInstallsTheUnitOnlyIfThereIsNone(t *testing.T) {
	for unit, want := range map[string]string{
		"usr/lib/systemd/system/meshd.service": "systemctl enable --now meshd",
		"etc/systemd/system/meshd.service":     "systemctl enable --now meshd",
		"etc/systemd/system/other.service": "meshd unit > /etc/systemd/system/meshd.service && " +
			"meshd unit --killswitch > /etc/systemd/system/meshd-killswitch.service && systemctl enable --now meshd",
	} {
		if got := systemdCommand(fstest.MapFS{unit: {}}); got != want {
			t.Errorf("with %s: got %q, want %q", unit, got, want)
		}
	}
	if usesSystemd(fstest.MapFS{"usr/lib/systemd/system/meshd.service": {}}) {
		t.Error("systemd counts as running without /run/systemd/system")
	}
}
