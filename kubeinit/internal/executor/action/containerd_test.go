package action_test

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

func TestRollbackSparesAContainerdThatOthersUse(t *testing.T) {
	const (
		program  = "/usr/local/bin/containerd"
		database = "/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db"
	)
	for name, tt := range map[string]struct {
		namespaces           string // empty: containerd does not answer
		docker               bool
		keepsData, keepsRest bool
	}{
		"only the kubelet":   {namespaces: "k8s.io\n"},
		"Docker":             {namespaces: "k8s.io\n", docker: true, keepsData: true, keepsRest: true},
		"nerdctl":            {namespaces: "default\nk8s.io\n", keepsData: true, keepsRest: true},
		"it does not answer": {keepsData: true},
	} {
		t.Run(name, func(t *testing.T) {
			m := actiontest.New("a")
			m.SetSysctl("net.ipv4.ip_forward", "0")
			var steps phase.List
			steps.Add(phase.Prepare, "a", "sysctl", action.Sysctl{Name: "kubernetes", Values: map[string]string{"net.ipv4.ip_forward": "1"}})
			steps.Add(phase.Prepare, "a", "program", action.Fallback{Upload: upload(program, "program"), DataDirs: []string{"/var/lib/containerd"}})
			steps.Add(phase.Prepare, "a", "file", action.Fallback{Upload: upload("/etc/systemd/system/containerd.service", "unit"), Unit: "containerd.service"})
			steps.Add(phase.Prepare, "a", "unit", action.Unit{Name: "containerd.service", Enabled: action.Yes, Active: action.Yes})
			e := &phase.Executor{Hosts: map[string]host.Host{"a": m}}
			if _, err := e.Apply(t.Context(), steps); err != nil {
				t.Fatal(err)
			}
			m.Put(database, "images and containers", 0o600, 0, 0)
			m.Put("/run/containerd/containerd.sock", "", 0o600, 0, 0)
			if tt.docker {
				m.Put("/usr/bin/dockerd", "", 0o755, 0, 0)
			}
			stopped := false
			m.Handle("ctr", func([]string, []byte) (string, int) {
				if stopped || tt.namespaces == "" {
					return "connection refused", 1
				}
				return tt.namespaces, 0
			})
			e.Events = func(event phase.Event) { stopped = stopped || event.Kind == phase.Undone && !tt.keepsRest }
			var warnings []string
			e.Warn = func(text string) { warnings = append(warnings, text) }

			p, err := e.PlanUndo(t.Context(), steps, []string{"a"})
			if err != nil || (len(p.Destructive()) == 0) != tt.keepsData {
				t.Errorf("the plan destroys %v, %v", p.Destructive(), err)
			}
			if _, err := e.Undo(t.Context(), steps, []string{"a"}); err != nil {
				t.Fatal(err)
			}
			_, noData := m.Stat(t.Context(), database)
			_, noProgram := m.Stat(t.Context(), program)
			_, active, _ := journal.UnitState(t.Context(), m, "containerd.service")
			if (noData == nil) != tt.keepsData || (noProgram == nil) != tt.keepsRest || active != tt.keepsRest {
				t.Errorf("data: %v; program: %v; active: %t", noData, noProgram, active)
			}
			out, err := m.Run(t.Context(), host.Command{Args: []string{"sysctl", "-e", "--", "net.ipv4.ip_forward"}})
			if err != nil || strings.Contains(out.Stdout, "= 1") != tt.keepsRest {
				t.Errorf("forwarding: %q, %v", out.Stdout, err)
			}
			if strings.Contains(strings.Join(warnings, "\n"), "keeps containerd") != tt.keepsData {
				t.Errorf("warnings: %q", warnings)
			}
		})
	}
}

func TestRollbackOfPackagesRestoresDirectories(t *testing.T) {
	for _, packageStays := range []bool{false, true} {
		m := actiontest.New("a")
		m.Offer("containerd", "1.7")
		m.Offer("kubernetes-cni", "1.1")
		run := func(args ...string) {
			t.Helper()
			if _, err := m.Run(t.Context(), host.Command{Args: args}); err != nil {
				t.Fatal(err)
			}
		}
		run("install", "-d", "-m", "0755", "/opt")
		if _, err := apply(t, m, action.Packages{Versions: map[string]string{"containerd": "*", "kubernetes-cni": "*"}}); err != nil {
			t.Fatal(err)
		}
		run("install", "-d", "-m", "0700", "/etc/cni/net.d", "/run/containerd/s", "/var/lib/containerd/images")
		run("rmdir", "/opt") // as dpkg does during the rollback
		if packageStays {
			m.Put("/usr/bin/containerd", "", 0o755, 0, 0)
		}
		if err := rollBack(t, m); err != nil {
			t.Fatal(err)
		}
		for dir, want := range map[string]bool{"/opt": true, "/etc/cni": packageStays, "/run/containerd": packageStays, "/var/lib/containerd": packageStays} {
			if _, err := m.Stat(t.Context(), dir); (err == nil) != want {
				t.Errorf("the package stays: %t; %s exists: %t, want %t", packageStays, dir, err == nil, want)
			}
		}
	}
}

func TestRollbackKeepsKeysThatTheHostHasAddedToContainerd(t *testing.T) {
	const (
		original = "version = 2 # a comment\noom_score = 1\n"
		merged   = "version = 2\noom_score = 1\nstate = '/of/the/inventory'\n"
		edited   = merged + "root = '/disk2'\n"
	)
	for present, want := range map[string]string{merged: original, edited: edited} {
		m := actiontest.New("a")
		m.Put(containerd.File, original, 0o644, 0, 0)
		var steps phase.List
		steps.Add(phase.Prepare, "a", "config", action.File{Path: containerd.File, Content: []byte(merged)})
		steps.Add(phase.Prepare, "a", "keys", action.File{Path: containerd.RecordFile, Content: []byte(`["state"]`)})
		warned := false
		e := &phase.Executor{Hosts: map[string]host.Host{"a": m}, Warn: func(string) { warned = true }}
		if _, err := e.Apply(t.Context(), steps); err != nil {
			t.Fatal(err)
		}
		m.Put(containerd.File, present, 0o644, 0, 0)
		if _, err := e.Undo(t.Context(), steps, []string{"a"}); err != nil {
			t.Fatal(err)
		}
		if got, err := m.ReadFile(t.Context(), containerd.File); err != nil || string(got) != want || warned != (present == edited) {
			t.Errorf("%q becomes %q (%v), with a warning: %t", present, got, err, warned)
		}
	}
}
