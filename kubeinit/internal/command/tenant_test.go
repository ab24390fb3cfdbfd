package command

import (
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/tenant"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func TestTenantFlagsAreCheckedBeforeAnyHostIsAsked(t *testing.T) {
	for line, want := range map[string]string{
		"add alice --memory 1Gi":                    "cpu",
		"add Alice --cpu 1 --memory 1Gi":            "tenant name",
		"add alice --cpu 0 --memory 1Gi":            `--cpu "0"`,
		"add alice --cpu= --memory 1Gi":             "--cpu is empty",
		"add alice --cpu 1 --memory 4":              `--memory "4"`,
		"add alice --cpu 1 --memory 512m":           `--memory "512m"`,
		"add alice --cpu 1 --memory 1Gi --pods -1":  `--pods "-1"`,
		"add alice --cpu 1 --memory 1Gi --ttl 0":    "--ttl",
		"add alice --cpu 1 --memory 1Gi --ttl 9m":   "--ttl",
		"update alice":                              "want a limit to change",
		"update alice --cpu 2 --out new.kubeconfig": "need --ttl",
	} {
		if _, problem := mustRun(t, cli.ExitUsage, strings.Fields("tenant "+line+" -f missing.yaml")...); !strings.Contains(problem, want) {
			t.Errorf("tenant %s: got %q, want %q", line, problem, want)
		}
	}
}

func TestTenantKubeconfigReplacesNoOtherFile(t *testing.T) {
	t.Chdir(t.TempDir())
	alice := tenant.Tenant{Name: "alice"}
	if err := os.WriteFile("alice.kubeconfig", alice.Kubeconfig("planet", "https://192.0.2.1", nil, tenant.Token{}), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := (&cluster.TenantGrant{}).CheckOut(alice); err != nil {
		t.Errorf("the tenant's own kubeconfig: %v", err)
	}
	for line, want := range map[string]string{
		"add bob --cpu 1 --memory 1Gi --out alice.kubeconfig": "not a kubeconfig of tenant bob",
		"update bob --ttl 1d --out alice.kubeconfig":          "not a kubeconfig of tenant bob",
		"update bob --ttl 1d --out .":                         "not a regular file",
		"update bob --ttl 1d --out missing/bob":               "--out: stat missing:",
	} {
		if _, problem := mustRun(t, cli.ExitUsage, strings.Fields("tenant "+line+" -f missing.yaml")...); !strings.Contains(problem, want) {
			t.Errorf("tenant %s: got %q, want %q", line, problem, want)
		}
	}
}
