//go:build e2ekube

package e2etest

import (
	"context"
	"errors"
	"os/exec"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// labHost is a machine of the laboratory as a host.Host. labHost implements only Run.
type labHost struct {
	host.Host
	machine *kubelab.Host
}

func (h labHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	out, err := h.machine.Command(ctx, c.Args...).CombinedOutput()
	if exit, exited := errors.AsType[*exec.ExitError](err); exited {
		err = &host.ExitError{Host: h.machine.Name(), Args: c.Args, Code: exit.ExitCode(), Tail: []string{string(out)}}
	}
	return host.Output{Stdout: string(out)}, err
}

// The simulated machine of the unit tests limits the starts of a unit as systemd does, and StartUnit works on both.
func TestStartUnitResetsTheStartLimitOfSystemd(t *testing.T) {
	const unit = "limited.service"
	// The long interval makes the test independent of the machine's speed.
	const unitFile = "[Unit]\nStartLimitIntervalSec=1h\n[Service]\nExecStart=/bin/sleep infinity\n"

	simulated := actiontest.New("master01")
	simulated.SetUnit(unit, unitFile, false, false)
	machine := newTutorialCluster(t, "master01").world.Host("master01") // Debian 13
	if err := machine.WriteFile(t.Context(), "/etc/systemd/system/"+unit, []byte(unitFile), 0o644); err != nil {
		t.Fatal(err)
	}

	for name, h := range map[string]host.Host{"simulated": simulated, "systemd": labHost{machine: machine}} {
		t.Run(name, func(t *testing.T) {
			if err := journal.StartUnit(t.Context(), h, nil, journal.Start, unit); err != nil {
				t.Fatalf("the first start, of a unit that systemd has not loaded: %v", err)
			}
			for start := 2; start <= 6; start++ {
				// A rollback reloads systemd before each start. Debian 12's systemd then forgets the starts, but Debian 13's does not.
				if _, err := h.Run(t.Context(), host.Command{Args: []string{"systemctl", "daemon-reload"}}); err != nil {
					t.Fatal(err)
				}
				_, err := h.Run(t.Context(), host.Command{Args: []string{"systemctl", "restart", "--", unit}})
				if wantRefusal := start == 6; (err != nil) != wantRefusal {
					t.Fatalf("start %d by systemctl: %v; want a refusal of only the sixth start", start, err)
				}
			}
			for start := range 12 {
				if err := journal.StartUnit(t.Context(), h, nil, journal.Restart, unit); err != nil {
					t.Fatalf("restart %d by StartUnit: %v", start+1, err)
				}
			}
		})
	}
}

func TestStopCommandSparesTheUnitsThatRequireATarget(t *testing.T) {
	const target, unit = "network-online.target", "users.service"
	const unitFile = "[Unit]\nRequires=" + target + "\nAfter=" + target + "\n[Service]\nExecStart=/bin/sleep infinity\n"
	h := labHost{machine: newTutorialCluster(t, "master01").world.Host("master01")}
	if err := h.machine.WriteFile(t.Context(), "/etc/systemd/system/"+unit, []byte(unitFile), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		stop     []string
		wantUnit bool
	}{{[]string{"systemctl", "stop", target}, false}, {journal.StopCommand(target), true}} {
		if err := journal.StartUnit(t.Context(), h, nil, journal.Start, unit); err != nil {
			t.Fatal(err)
		}
		if _, err := h.Run(t.Context(), host.Command{Args: c.stop}); err != nil {
			t.Fatal(err)
		}
		for name, want := range map[string]bool{target: false, unit: c.wantUnit} {
			if _, active, err := journal.UnitState(t.Context(), h, name); err != nil || active != want {
				t.Errorf("%s after %q: active %v, %v; want %v", name, c.stop, active, err, want)
			}
		}
	}
}
