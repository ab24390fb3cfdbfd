package steps

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// applyHostsSteps runs the steps of node01 that concern /etc/hosts on m.
func applyHostsSteps(t *testing.T, m *actiontest.Machine) *phase.Executor {
	t.Helper()
	in := newInput(t, nil)
	in.Hosts["node01"] = m
	steps := slices.DeleteFunc(mustAll(t, in), func(s phase.Step) bool { return !strings.HasPrefix(s.ID, "proxy/node01/hosts") })
	e := &phase.Executor{Hosts: in.Hosts}
	if _, err := e.Apply(t.Context(), steps); err != nil {
		t.Fatal(err)
	}
	return e
}

func TestAPINameIsAddedToCloudInitsTemplate(t *testing.T) {
	const template, original = "/etc/cloud/templates/hosts.debian.tmpl", "127.0.0.1 localhost\n"
	for header, want := range map[string]bool{"# Your system has configured 'manage_etc_hosts' as True.\n": true, "": false} {
		m := actiontest.New("node01")
		m.Put(template, original, 0o644, 0, 0)
		m.Put("/etc/hosts", header+original, 0o644, 0, 0)
		e := applyHostsSteps(t, m)
		if text, _ := m.ReadFile(t.Context(), template); strings.Contains(string(text), "api.planet") != want {
			t.Errorf("with the header %q the template is %q", header, text)
		}
		if _, err := e.Undo(t.Context(), nil, []string{"node01"}); err != nil {
			t.Fatal(err)
		}
		if text, _ := m.ReadFile(t.Context(), template); string(text) != original {
			t.Errorf("after the rollback the template is %q", text)
		}
	}
}

func TestKubeletStartRestoresTheAPIName(t *testing.T) {
	m := actiontest.New("node01")
	m.Put("/etc/hosts", "127.0.0.1 localhost\n", 0o644, 0, 0)
	applyHostsSteps(t, m)
	want, _ := m.ReadFile(t.Context(), "/etc/hosts")
	script, _ := m.ReadFile(t.Context(), hostsScript)
	if unit, _ := m.ReadFile(t.Context(), hostsDropIn); !strings.Contains(string(unit), "ExecStartPre=-/bin/sh "+hostsScript) {
		t.Errorf("drop-in %q", unit)
	}
	for _, rewritten := range []string{"127.0.0.1 localhost\n", "127.0.0.1 localhost", string(want)} {
		file := filepath.Join(t.TempDir(), "hosts")
		if err := os.WriteFile(file, []byte(rewritten), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.CommandContext(t.Context(), "sh", "-c", strings.ReplaceAll(string(script), "/etc/hosts", file)).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		if got, _ := os.ReadFile(file); string(got) != string(want) {
			t.Errorf("%q became %q, want %q", rewritten, got, want)
		}
	}
}
