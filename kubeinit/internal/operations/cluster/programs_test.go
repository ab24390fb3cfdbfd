package cluster

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestEachHostGetsTheBuildForItsArchitecture(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	inv, hosts := &inventory.Inventory{}, map[string]host.Host{}
	for name, machine := range map[string]string{"pc": "x86_64", "pi": "aarch64", "router": "mips"} {
		role := inventory.Worker
		if name == "router" {
			role = inventory.Gateway
		}
		f := hosttest.NewFake(name)
		f.OnOutput("uname -m", machine+"\n")
		inv.Hosts, hosts[name] = append(inv.Hosts, inventory.Host{Name: name, Roles: []inventory.Role{role}}), f
	}
	dir := t.TempDir()
	for _, name := range []string{"kubeinit", "meshd", "kubeinit-linux-arm64"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	w := workstation{executable: filepath.Join(dir, "kubeinit"), platform: "linux-amd64"}
	found, errs := w.findAgents(t.Context(), inv, hosts)
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	removeAgents, err := uploadAgents(t.Context(), hosts, found)
	if err != nil || removeAgents == nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"pc": "kubeinit", "pi": "kubeinit-linux-arm64"} {
		if got, err := hosts[name].ReadFile(t.Context(), found.probeCommand(name)[0]); string(got) != want {
			t.Errorf("%s has %q, %v; want %s", name, got, err, want)
		}
	}

	found, errs = w.findPrograms(t.Context(), "meshd", inv, hosts)
	f, err := found["pc"].Open()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if got, _ := io.ReadAll(f); string(got) != "meshd" || !strings.Contains(hintOf(errs["pi"]), "make agents AGENTS=arm64, then copy bin/meshd-linux-arm64") {
		t.Errorf("pc gets %q; pi: %v, %s", got, errs["pi"], hintOf(errs["pi"]))
	}

	w.platform = "darwin-amd64" // which is no build for Linux
	if _, errs = w.findAgents(t.Context(), inv, hosts); len(errs) != 1 || !strings.Contains(hintOf(errs["pc"]), "make agents AGENTS=amd64") {
		t.Errorf("on macOS: %v", errs)
	}
}
