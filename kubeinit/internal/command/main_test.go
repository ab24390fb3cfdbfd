package command

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// mustRun runs kubeinit without hosts.
func mustRun(t *testing.T, want int, args ...string) (stdout, stderr string) {
	t.Helper()
	var out, problem bytes.Buffer
	if got := run(t.Context(), args, []string{"HOME=" + t.TempDir()}, strings.NewReader(""), &out, &problem); got != want {
		t.Fatalf("kubeinit %s: exit code %d, want %d\n%s%s", strings.Join(args, " "), got, want, &out, &problem)
	}
	return out.String(), problem.String()
}

func TestInventoryThatIsWrongIsExitCode3(t *testing.T) {
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	if err := os.WriteFile(file, []byte("cluster: {name: planet, colour: blue}\nhosts: []\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"check", "plan", "apply", "upgrade", "status", "reset"} {
		_, problem := mustRun(t, cli.ExitFaults, command, "-f", file)
		if !strings.Contains(problem, file+":1: ") || !strings.Contains(problem, "colour") {
			t.Errorf("kubeinit %s says %q", command, problem)
		}
	}
}

func TestMissingInventoryIsAMistake(t *testing.T) {
	for _, command := range []string{"check", "plan", "apply", "upgrade", "status", "reset"} {
		mustRun(t, cli.ExitUsage, command)
	}
}

func TestFirewallRulesNeedNoHost(t *testing.T) {
	file := "../model/inventory/testdata/reference.yaml"
	for kind, want := range map[string]string{"nft": "tcp dport", "vyos": "set firewall"} {
		if out, _ := mustRun(t, cli.ExitDone, "check", "-f", file, "--firewall", kind); !strings.Contains(out, want) {
			t.Errorf("rules for %s:\n%s", kind, out)
		}
	}
	mustRun(t, cli.ExitUsage, "check", "-f", file, "--firewall", "pf")
}

func TestResetOfEverythingWantsAYes(t *testing.T) {
	file := "../model/inventory/testdata/reference.yaml"
	if _, problem := mustRun(t, cli.ExitUsage, "reset", "-f", file); !strings.Contains(problem, "--yes") {
		t.Errorf("says %q", problem)
	}
	mustRun(t, cli.ExitUsage, "reset", "-f", file, "unknown-host")
	mustRun(t, cli.ExitUsage, "reset", "-f", file, "--dead")
}

func TestDrainOfNoTimeIsAMistake(t *testing.T) {
	mustRun(t, cli.ExitUsage, "upgrade", "-f", "../model/inventory/testdata/reference.yaml", "--drain-timeout", "-1s")
}

func TestUnreachableHostIsNamed(t *testing.T) {
	file := unreachableInventory(t)
	if _, problem := mustRun(t, cli.ExitFailed, "plan", "-f", file); !strings.Contains(problem, "connect to m") {
		t.Errorf("says %q", problem)
	}
}

func TestResetOfDeadHostsNeedsALivingControlPlane(t *testing.T) {
	if _, problem := mustRun(t, cli.ExitFailed, "reset", "-f", unreachableInventory(t), "--dead", "m"); !strings.Contains(problem, "no control plane is left") {
		t.Errorf("says %q", problem)
	}
}

// unreachableInventory writes an inventory whose only host, m, has a closed SSH port on loopback.
func unreachableInventory(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	text := `cluster: {name: planet, version: "1.34.4"}
sites: [{name: a, prefixes: [192.168.10.0/24], mesh: none}]
hosts:
  - {name: m, site: a, nodeIP: 192.168.10.1, roles: [control-plane], ssh: {address: 127.0.0.1, port: 1}}
`
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestStatusSaysWhyNoControlPlaneIsReachable(t *testing.T) {
	if _, problem := mustRun(t, cli.ExitFailed, "status", "-f", unreachableInventory(t)); !strings.Contains(problem, "skipping m: ") {
		t.Errorf("%q, want the error of host m", problem)
	}
}

func TestCommandsReadTheDefaultInventory(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("cluster.yaml", []byte("colour: blue\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"check", "plan", "apply", "status", "kubeconfig", "reset", "upgrade"} {
		mustRun(t, cli.ExitFaults, command)
	}
	mustRun(t, cli.ExitFaults, "backup", "--out", "cluster.age")
}
