package command

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// mustCheck runs check --json, expects exit code 3, and returns the findings.
func mustCheck(t *testing.T, inventory string) []preflight.Finding {
	t.Helper()
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	if err := os.WriteFile(file, []byte(inventory), 0o600); err != nil {
		t.Fatal(err)
	}
	out, problem := mustRun(t, cli.ExitFaults, "check", "--json", "-f", file)
	var got struct {
		Version int
		Faults  []preflight.Finding
	}
	if err := json.Unmarshal([]byte(out), &got); err != nil || got.Version != preflight.ReportVersion {
		t.Fatalf("version %d, %v\n%s%s", got.Version, err, out, problem)
	}
	return got.Faults
}

func TestCheckContinuesWithoutUnreachableHosts(t *testing.T) {
	got := mustCheck(t, `cluster: {name: planet, version: "1.34.4"}
sites: [{name: a, prefixes: [192.168.10.0/24], mesh: none}]
hosts:
  - {name: m, site: a, nodeIP: 192.168.10.1, roles: [control-plane], ssh: {address: 127.0.0.1, port: 1}}
  - {name: n, site: a, nodeIP: 192.168.10.2, roles: [worker], ssh: {address: 127.0.0.1, port: 2}}
`)
	for i, name := range []string{"m", "n"} {
		if len(got) != 2 || got[i].ID != check.HostUnreachable || got[i].Hosts[0] != name || !strings.Contains(got[i].Fix, "ssh -p ") {
			t.Errorf("findings %+v", got)
		}
	}
}

func TestCheckPrintsInventoryErrorsAsJSON(t *testing.T) {
	got := mustCheck(t, `cluster: {name: planet, version: "1.34.4", podSupernet: 192.168.0.0/16}
sites: [{name: a, prefixes: [192.168.10.0/24], mesh: none}]
hosts: [{name: m, site: a, nodeIP: 192.168.10.1, roles: [control-plane]}]
`)
	if len(got) != 1 || got[0].ID != check.Inventory || !strings.Contains(got[0].Text, "192.168.10.0/24 overlaps 192.168.0.0/16") ||
		got[0].Fix == "" {
		t.Errorf("findings %+v", got)
	}
}
