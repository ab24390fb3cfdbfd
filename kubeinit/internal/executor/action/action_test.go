package action_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

func upload(name, content string) action.Upload {
	sum := sha256.Sum256([]byte(content))
	return action.Upload{
		Path: name, SHA256: hex.EncodeToString(sum[:]), Size: int64(len(content)),
		Open: func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(content)), nil },
	}
}

// images are images whose archive consists of their names.
func images(refs ...string) action.Images {
	u := upload("base.tar", strings.Join(refs, " "))
	return action.Images{Name: u.Path, SHA256: u.SHA256, Size: u.Size, Open: u.Open, Refs: refs}
}

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

// cases are actions on machines on which they have something to do.
var cases = []struct {
	name   string
	setup  func(m *actiontest.Machine)
	action phase.Action
	want   []phase.Change
}{
	{
		"new file in new directories", nil,
		action.File{Path: "/etc/a/b/x", Content: []byte("one\ntwo\n"), Mode: 0o640, UID: 5, GID: 6},
		[]phase.Change{{What: "file /etc/a/b/x", To: "@@ -0,0 +1,2 @@\n+one\n+two"}},
	},
	{
		"changed file",
		func(m *actiontest.Machine) { m.Put("/etc/x", "one\nold\nthree\n", 0o600, 5, 6) },
		action.File{Path: "/etc/x", Content: []byte("one\nnew\nthree\n")},
		[]phase.Change{
			{What: "file /etc/x", To: "@@ -1,3 +1,3 @@\n one\n-old\n+new\n three", Edits: true},
			{What: "mode of /etc/x", From: "0600", To: "0644"},
			{What: "owner of /etc/x", From: "5:6", To: "0:0"},
		},
	},
	{
		"file of a unit",
		func(m *actiontest.Machine) { m.Put("/var/lib/kubeinit/units/p.service", "as it is", 0o600, 0, 0) },
		action.File{Path: "/etc/p.conf", Content: []byte("new\n"), Unit: "p.service"},
		[]phase.Change{{What: "file /etc/p.conf", To: "@@ -0,0 +1,1 @@\n+new"}},
	},
	{
		"secret file",
		func(m *actiontest.Machine) { m.Put("/etc/key", "old secret", 0o644, 0, 0) },
		action.File{Path: "/etc/key", Content: []byte("new secret"), Secret: true},
		[]phase.Change{
			{What: "file /etc/key", From: "(secret)", To: "(secret)", Edits: true},
			{What: "mode of /etc/key", From: "0644", To: "0600"},
		},
	},
	{
		"file instead of a link",
		func(m *actiontest.Machine) { m.PutLink("/etc/x", "/run/x") },
		action.File{Path: "/etc/x", Content: []byte("one\n")},
		[]phase.Change{{What: "file /etc/x", From: "symbolic link to /run/x", To: "@@ -0,0 +1,1 @@\n+one", Edits: true}},
	},
	{
		"file to be absent",
		func(m *actiontest.Machine) { m.Put("/etc/cni/old.conf", "old", 0o640, 1, 2) },
		action.Absent{Path: "/etc/cni/old.conf"},
		[]phase.Change{{What: "file /etc/cni/old.conf", From: "3 bytes"}},
	},
	{
		"link to be absent",
		func(m *actiontest.Machine) { m.PutLink("/etc/x", "/run/x") },
		action.Absent{Path: "/etc/x"},
		[]phase.Change{{What: "file /etc/x", From: "symbolic link to /run/x"}},
	},
	{
		"new directory", nil,
		action.Directory{Path: "/var/lib/a/b", Mode: 0o700, UID: 3, GID: 4},
		[]phase.Change{{What: "directory /var/lib/a/b", To: "0700 3:4"}},
	},
	{
		"directory of another mode",
		func(m *actiontest.Machine) { m.Put("/var/lib/a/file", "x", 0o600, 1, 1) },
		action.Directory{Path: "/var/lib/a", Mode: 0o700},
		[]phase.Change{{What: "mode of /var/lib/a", From: "0755", To: "0700"}},
	},
	{
		"block in a file without a newline at its end",
		func(m *actiontest.Machine) { m.Put("/etc/hosts", "127.0.0.1 localhost", 0o664, 0, 7) },
		action.Block{Path: "/etc/hosts", Mark: "us", Text: "10.0.0.1 a\n"},
		[]phase.Change{{
			What:  `block "us" of /etc/hosts`,
			To:    "@@ -0,0 +1,3 @@\n+# begin of us, written by kubeinit\n+10.0.0.1 a\n+# end of us",
			Edits: true,
		}},
	},
	{
		"block in a new file", nil,
		action.Block{Path: "/etc/new/file", Mark: "us", Text: "x"},
		[]phase.Change{{
			What: `block "us" of /etc/new/file`,
			To:   "@@ -0,0 +1,3 @@\n+# begin of us, written by kubeinit\n+x\n+# end of us",
		}},
	},
	{
		"block that changes",
		func(m *actiontest.Machine) {
			m.Put("/etc/hosts", "a\n"+journal.Block("us", "old\n")+journal.Block("them", "theirs\n")+"b", 0o644, 0, 0)
		},
		action.Block{Path: "/etc/hosts", Mark: "us", Text: "new\n"},
		[]phase.Change{{
			What:  `block "us" of /etc/hosts`,
			To:    "@@ -1,3 +1,3 @@\n # begin of us, written by kubeinit\n-old\n+new\n # end of us",
			Edits: true,
		}},
	},
	{
		"block that goes",
		func(m *actiontest.Machine) {
			m.Put("/etc/hosts", "a\n"+journal.Block("us", "old\n")+"b\n", 0o644, 0, 0)
		},
		action.Block{Path: "/etc/hosts", Mark: "us"},
		[]phase.Change{{
			What:  `block "us" of /etc/hosts`,
			To:    "@@ -1,3 +0,0 @@\n-# begin of us, written by kubeinit\n-old\n-# end of us",
			Edits: true,
		}},
	},
	{
		"names of hosts",
		func(m *actiontest.Machine) { m.Put("/etc/hosts", "127.0.0.1 localhost\n::1 api.planet\n", 0o644, 0, 0) },
		action.Hosts{Mark: "cluster planet", Entries: []action.HostsEntry{{Addr: addr("127.0.0.1"), Names: []string{"api.planet", "x"}}}},
		[]phase.Change{{
			What:  `block "cluster planet" of /etc/hosts`,
			To:    "@@ -0,0 +1,3 @@\n+# begin of cluster planet, written by kubeinit\n+127.0.0.1 api.planet x\n+# end of cluster planet",
			Edits: true,
		}},
	},
	{
		"kernel parameters",
		func(m *actiontest.Machine) {
			m.SetSysctl("net.ipv4.ip_forward", "0")
			m.SetSysctl("net.ipv4.tcp_rmem", "4096\t8192\t16384")
			m.SetSysctl("vm.x", "1")
		},
		action.Sysctl{Name: "k8s", Values: map[string]string{"net.ipv4.ip_forward": "1", "net.ipv4.tcp_rmem": "1 2 3", "vm.x": "1"}},
		[]phase.Change{{
			What: "file /etc/sysctl.d/zz-kubeinit-k8s.conf",
			To: "@@ -0,0 +1,4 @@\n+# written by kubeinit; changes are overwritten\n" +
				"+net.ipv4.ip_forward = 1\n+net.ipv4.tcp_rmem = 1 2 3\n+vm.x = 1",
		}},
	},
	{
		"kernel parameter that an administrator changed",
		func(m *actiontest.Machine) {
			m.SetSysctl("vm.x", "0")
			m.Put("/etc/sysctl.d/zz-kubeinit-k8s.conf", "# written by kubeinit; changes are overwritten\nvm.x = 1\n", 0o644, 0, 0)
		},
		action.Sysctl{Name: "k8s", Values: map[string]string{"vm.x": "1"}},
		[]phase.Change{{What: "kernel parameter vm.x", From: "0", To: "1"}},
	},
	{
		"kernel parameter that is too low",
		func(m *actiontest.Machine) { m.SetSysctl("vm.x", "128") },
		action.SysctlMinimum{Name: "limits", Values: map[string]int{"vm.x": 8192}},
		[]phase.Change{{What: "kernel parameter vm.x", From: "128", To: "8192"}},
	},
	{
		"kernel module", nil,
		action.Module{Name: "br_netfilter"},
		[]phase.Change{
			{What: "kernel module br_netfilter", To: "loaded"},
			{
				What: "file /etc/modules-load.d/kubeinit-br_netfilter.conf",
				To:   "@@ -0,0 +1,2 @@\n+# written by kubeinit; changes are overwritten\n+br_netfilter",
			},
		},
	},
	{
		"kernel module that is loaded",
		func(m *actiontest.Machine) { m.Put("/sys/module/overlay/x", "", 0o444, 0, 0) },
		action.Module{Name: "overlay"},
		[]phase.Change{{
			What: "file /etc/modules-load.d/kubeinit-overlay.conf",
			To:   "@@ -0,0 +1,2 @@\n+# written by kubeinit; changes are overwritten\n+overlay",
		}},
	},
	{
		"kernel module that is built in and shows nowhere", nil,
		action.Module{Name: "silent"},
		[]phase.Change{{
			What: "file /etc/modules-load.d/kubeinit-silent.conf",
			To:   "@@ -0,0 +1,2 @@\n+# written by kubeinit; changes are overwritten\n+silent",
		}},
	},
	{
		"new unit", nil,
		action.Unit{
			Name: "p.service", Files: []action.File{{Path: "/etc/systemd/system/p.service", Content: []byte("[Service]\n")}, {Path: "/etc/p/p.conf", Content: []byte("x\n")}},
			Version: "1", Enabled: action.Yes, Active: action.Yes,
		},
		[]phase.Change{{What: "unit p.service", To: "enabled, running with these settings"}},
	},
	{
		"unit of another program that gets a drop-in",
		func(m *actiontest.Machine) { m.SetUnit("c.service", "[Service]\n", true, true) },
		action.Unit{Name: "c.service", Files: []action.File{{Path: "/etc/systemd/system/c.service.d/k.conf", Content: []byte("x\n")}}, Enabled: action.Yes, Active: action.Yes},
		[]phase.Change{{What: "unit c.service", To: "enabled, running with these settings"}},
	},
	{
		"unit to be stopped",
		func(m *actiontest.Machine) { m.SetUnit("f.service", "[Service]\n", true, true) },
		action.Unit{Name: "f.service", Enabled: action.No, Active: action.No},
		[]phase.Change{{What: "unit f.service", To: "disabled, stopped"}},
	},
	{
		"unit that is only enabled",
		func(m *actiontest.Machine) { m.SetUnit("kubelet.service", "[Service]\n", false, false) },
		action.Unit{Name: "kubelet.service", Enabled: action.Yes},
		[]phase.Change{{What: "unit kubelet.service", To: "enabled"}},
	},
	{
		"packages",
		func(m *actiontest.Machine) {
			m.Offer("kubelet", "1.37.1-1.1", "conntrack")
			m.Offer("kubeadm", "1.37.1-1.1")
			m.Offer("conntrack", "1.4")
			m.Offer("kubeadm", "1.36.0-1.1")
			m.Install("kubeadm", "1.36.0-1.1")
			m.Install("bash", "5")
		},
		action.Packages{Versions: map[string]string{"kubelet": "1.37.1-1.1", "kubeadm": "1.37.1-1.1"}},
		[]phase.Change{
			{What: "package kubeadm", From: "1.36.0-1.1", To: "1.37.1-1.1, held"}, {What: "package kubelet", To: "1.37.1-1.1, held"},
		},
	},
	{
		"new program", nil, upload("/opt/bin/p", "program"),
		[]phase.Change{{What: "file /opt/bin/p", To: "7 bytes, sha256 1310ca2c8932dbd1…"}},
	},
	{
		"program of another version",
		func(m *actiontest.Machine) { m.Put("/usr/local/bin/p", "progrom", 0o700, 1, 1) },
		upload("/usr/local/bin/p", "program"),
		[]phase.Change{
			{What: "file /usr/local/bin/p", From: "7 bytes, sha256 8d7752ecc102ee0b…", To: "7 bytes, sha256 1310ca2c8932dbd1…"},
			{What: "mode of /usr/local/bin/p", From: "0700", To: "0755"}, {What: "owner of /usr/local/bin/p", From: "1:1", To: "0:0"},
		},
	},
	{
		"images",
		func(m *actiontest.Machine) {
			m.Put("/var/lib/theirs.tar", "registry/b:1", 0o644, 0, 0)
			_, _ = m.Run(context.Background(), host.Command{Args: []string{"ctr", "-n", "k8s.io", "images", "import", "/var/lib/theirs.tar"}})
		},
		images("registry/a:1", "registry/b:1", "registry/c:1"),
		[]phase.Change{{What: "image registry/a:1", To: "imported"}, {What: "image registry/b:1", To: "pinned"}, {What: "image registry/c:1", To: "imported"}},
	},
	{
		"packages of any build of a version",
		func(m *actiontest.Machine) {
			m.Offer("kubelet", "1.37.2-1.1")
			m.Offer("kubelet", "1.37.1-2.1")
			m.Offer("kubeadm", "1.37.1-2.1")
			m.Offer("containerd", "2.3.7-1")
			m.Install("kubeadm", "1.37.1-1.1")
		},
		action.Packages{Versions: map[string]string{"kubelet": "1.37.1-*", "kubeadm": "1.37.1-*", "containerd": "*"}},
		[]phase.Change{
			{What: "package containerd", To: "*"}, {What: "package kubeadm", From: "1.37.1-1.1", To: "1.37.1-*, held"},
			{What: "package kubelet", To: "1.37.1-*, held"},
		},
	},
	{
		"package files",
		func(m *actiontest.Machine) { m.Install("ethtool", "6.1") },
		action.Debs{Files: []action.Upload{
			upload(action.DebDir+"/conntrack_1.4.7_amd64.deb", "c"), upload(action.DebDir+"/ethtool_6.2_amd64.deb", "e"),
		}},
		[]phase.Change{{What: "package conntrack", To: "conntrack_1.4.7_amd64.deb"}},
	},
	{
		"program where there is none", nil,
		action.Fallback{Upload: upload("/usr/local/bin/p", "program"), Elsewhere: []string{"/usr/bin/p"}, DataDirs: []string{"/var/lib/p"}},
		[]phase.Change{{What: "file /usr/local/bin/p", To: "7 bytes, sha256 1310ca2c8932dbd1…"}},
	},
	{
		"program where links lead nowhere",
		func(m *actiontest.Machine) {
			m.PutLink("/usr/local/bin/p", "/opt/p")
			m.PutLink("/usr/bin/p", "/opt/p")
		},
		action.Fallback{Upload: upload("/usr/local/bin/p", "program"), Elsewhere: []string{"/usr/bin/p"}},
		[]phase.Change{{What: "file /usr/local/bin/p", From: "symbolic link to /opt/p", To: "7 bytes, sha256 1310ca2c8932dbd1…"}},
	},
	{
		"unit where there is none", nil,
		action.Fallback{Upload: upload("/etc/systemd/system/p.service", "program"), Unit: "p.service"},
		[]phase.Change{{What: "file /etc/systemd/system/p.service", To: "7 bytes, sha256 1310ca2c8932dbd1…"}},
	},
	{
		"program of a version", nil,
		action.Verified{Action: upload("/opt/bin/p", "program"), Check: action.Check{Test: func(ctx context.Context, h host.Host) error {
			_, err := h.Stat(ctx, "/opt/bin/p")
			return err
		}}},
		[]phase.Change{{What: "file /opt/bin/p", To: "7 bytes, sha256 1310ca2c8932dbd1…"}},
	},
	{
		"commands", nil,
		action.Command{
			Name: "make x", Unless: []string{"sha256sum", "/run/x"},
			Do: [][]string{{"install", "-d", "-m", "0700", "/run/x.d"}, {"ln", "-s", "a", "/run/x"}}, Rollback: [][]string{{"rm", "-rf", "/run/x", "/run/x.d"}},
		},
		[]phase.Change{{What: "make x"}},
	},
}

// newMachine makes the machine of a case.
func newMachine(setup func(m *actiontest.Machine)) *actiontest.Machine {
	m := actiontest.New("a")
	if setup != nil {
		setup(m)
	}
	return m
}

// apply runs an action as a step.
func apply(t *testing.T, m *actiontest.Machine, a phase.Action) (phase.Result, error) {
	t.Helper()
	e := &phase.Executor{Hosts: map[string]host.Host{"a": m}}
	return e.Apply(t.Context(), []phase.Step{{ID: "prepare/a/x", Phase: phase.Prepare, Host: "a", Action: a}})
}

// rollBack undoes everything, by the action or by the journal alone.
func rollBack(t *testing.T, m *actiontest.Machine, actions ...phase.Action) error {
	t.Helper()
	e := &phase.Executor{Hosts: map[string]host.Host{"a": m}}
	var steps []phase.Step
	for _, a := range actions {
		steps = append(steps, phase.Step{ID: "prepare/a/x", Phase: phase.Prepare, Host: "a", Action: a})
	}
	_, err := e.Undo(t.Context(), steps, []string{"a"})
	return err
}

func TestActionSaysWhatItWillChange(t *testing.T) {
	for _, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			m := newMachine(tt.setup)
			before := m.Snapshot()
			got, err := tt.action.Observe(t.Context(), m)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(tt.want, got); diff != "" {
				t.Errorf("changes (-want +got):\n%s", diff)
			}
			if diff := cmp.Diff(before, m.Snapshot()); diff != "" {
				t.Errorf("observing changed the host:\n%s", diff)
			}
			if s := tt.action.String(); s == "" || strings.Contains(s, "\n") {
				t.Errorf("String = %q", s)
			}
		})
	}
}

func TestActionIsDoneOnceAndUndoneExactly(t *testing.T) {
	for _, tt := range cases {
		for _, known := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, action known %v", tt.name, known), func(t *testing.T) {
				m := newMachine(tt.setup)
				before := m.Snapshot(journal.Dir)
				if _, err := apply(t, m, tt.action); err != nil {
					t.Fatal(err)
				}
				after := m.Snapshot()
				if after == before {
					t.Error("nothing changed")
				}
				if err := tt.action.Verify(t.Context(), m); err != nil {
					t.Error(err)
				}
				result, err := apply(t, m, tt.action)
				if err != nil || result.Count(phase.StateUnchanged) != 1 {
					t.Errorf("second run: %+v, %v", result.Steps, err)
				}
				if diff := cmp.Diff(after, m.Snapshot()); diff != "" {
					t.Errorf("second run changed the host:\n%s", diff)
				}
				if known {
					err = rollBack(t, m, tt.action)
				} else {
					err = rollBack(t, m)
				}
				if err != nil {
					t.Fatal(err)
				}
				if diff := cmp.Diff(before, m.Snapshot(journal.Dir)); diff != "" {
					t.Errorf("after undo:\n%s", diff)
				}
			})
		}
	}
}

// TestActionIsSafeToKill cuts the connection at every call: the next run must end
// in the same state, and undo must lead back, also right after the cut.
func TestActionIsSafeToKill(t *testing.T) {
	t.Parallel()
	for i, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			first, stride := 0, 1
			if testing.Short() {
				first, stride = i%16, 16
			}
			m := newMachine(tt.setup)
			before := m.Snapshot(journal.Dir)
			if _, err := apply(t, m, tt.action); err != nil {
				t.Fatal(err)
			}
			want := m.Snapshot(journal.File, journal.BeforeDir)
			for _, cut := range actiontest.Cuts {
				for n := first; ; n += stride {
					m := newMachine(tt.setup)
					m.KillAfter(n, cut)
					_, err := apply(t, m, tt.action)
					if err == nil {
						break
					}
					m.KillAfter(-1, actiontest.Before)
					again := newMachine(tt.setup)
					again.KillAfter(n, cut)
					_, _ = apply(t, again, tt.action)
					again.KillAfter(-1, actiontest.Before)
					if err := rollBack(t, again); err != nil {
						t.Fatalf("undo after call %d, cut %v: %v", n, cut, err)
					}
					if diff := cmp.Diff(before, again.Snapshot(journal.Dir)); diff != "" {
						t.Fatalf("undo after call %d, cut %v:\n%s", n, cut, diff)
					}
					if _, err := apply(t, m, tt.action); err != nil {
						t.Fatalf("next run after call %d, cut %v: %v", n, cut, err)
					}
					if diff := cmp.Diff(want, m.Snapshot(journal.File, journal.BeforeDir)); diff != "" {
						t.Fatalf("next run after call %d, cut %v:\n%s", n, cut, diff)
					}
					if err := rollBack(t, m); err != nil {
						t.Fatal(err)
					}
					if diff := cmp.Diff(before, m.Snapshot(journal.Dir)); diff != "" {
						t.Fatalf("undo of the next run after call %d, cut %v:\n%s", n, cut, diff)
					}
				}
			}
		})
	}
}

func TestActionRefusesToWorkWithoutJournal(t *testing.T) {
	for _, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			m := newMachine(tt.setup)
			before := m.Snapshot()
			if err := tt.action.Apply(t.Context(), m, func(string) {}); err == nil {
				t.Error("no error")
			}
			if diff := cmp.Diff(before, m.Snapshot()); diff != "" {
				t.Errorf("the host changed:\n%s", diff)
			}
		})
	}
}

func TestSecretsStayOutOfTheJournal(t *testing.T) {
	m := actiontest.New("a")
	m.Put("/etc/key", "first-secret", 0o600, 0, 0)
	if _, err := apply(t, m, action.File{Path: "/etc/key", Content: []byte("second-secret"), Secret: true}); err != nil {
		t.Fatal(err)
	}
	data, err := m.ReadFile(t.Context(), journal.File)
	if err != nil || bytes.Contains(data, []byte("-secret")) {
		t.Errorf("journal %s, %v", data, err)
	}
	for _, call := range m.Calls() {
		if strings.Contains(call, "-secret") {
			t.Errorf("argument %q", call)
		}
	}
}

func TestFileOfAnotherOwnerIsNeverReadableByOthers(t *testing.T) {
	m := actiontest.New("a")
	if _, err := apply(t, m, action.File{Path: "/etc/x", Content: []byte("x"), Mode: 0o640, UID: 0, GID: 42}); err != nil {
		t.Fatal(err)
	}
	info, err := m.Stat(t.Context(), "/etc/x")
	if want := (host.Info{Mode: fs.FileMode(0o640), Size: 1, GID: 42}); err != nil || info != want {
		t.Errorf("%+v, %v", info, err)
	}
}

func TestFileThatFailsValidationIsNotWritten(t *testing.T) {
	m := actiontest.New("a")
	m.Put("/etc/x", "old", 0o644, 0, 0)
	m.Handle("validator", func(_ []string, stdin []byte) (string, int) {
		if string(stdin) == "right" {
			return "", 0
		}
		return "", 1
	})
	for _, tt := range []struct {
		content, want string
		refused       bool
	}{{"wrong", "old", true}, {"right", "right", false}} {
		_, err := apply(t, m, action.File{Path: "/etc/x", Content: []byte(tt.content), Validate: []string{"validator"}})
		data, readErr := m.ReadFile(t.Context(), "/etc/x")
		if (err != nil) != tt.refused || readErr != nil || string(data) != tt.want {
			t.Errorf("%s: %v; the file has %q, %v", tt.content, err, data, readErr)
		}
	}
}

func TestUndoOfABlockLeavesWhatOthersWrote(t *testing.T) {
	m := actiontest.New("a")
	m.Put("/etc/hosts", "127.0.0.1 localhost\n", 0o644, 0, 0)
	if _, err := apply(t, m, action.Block{Path: "/etc/hosts", Mark: "us", Text: "ours\n"}); err != nil {
		t.Fatal(err)
	}
	data, _ := m.ReadFile(t.Context(), "/etc/hosts")
	m.Put("/etc/hosts", "before\n"+string(data)+"after\n", 0o644, 0, 0)
	if err := rollBack(t, m); err != nil {
		t.Fatal(err)
	}
	data, err := m.ReadFile(t.Context(), "/etc/hosts")
	if want := "before\n127.0.0.1 localhost\nafter\n"; err != nil || string(data) != want {
		t.Errorf("%q, %v; want %q", data, err, want)
	}
}

func TestBlockRefusesTextWithItsOwnMarks(t *testing.T) {
	m := actiontest.New("a")
	for _, b := range []action.Block{
		{Path: "/etc/hosts", Mark: "us", Text: "x\n# end of us\ny\n"}, {Path: "/etc/hosts", Mark: "u\ns", Text: "x"}, {Path: "/etc/hosts", Text: "x"},
	} {
		if _, err := b.Observe(t.Context(), m); err == nil {
			t.Errorf("%+v is accepted", b)
		}
	}
}

func TestHostsRefusesContradiction(t *testing.T) {
	m := actiontest.New("a")
	a := action.Hosts{Mark: "us", Entries: []action.HostsEntry{{Addr: addr("127.0.0.1"), Names: []string{"api.planet"}}}}
	m.Put("/etc/hosts", "10.0.0.7 lb api.planet # old\n", 0o644, 0, 0)
	_, err := a.Observe(t.Context(), m)
	if err == nil || !strings.Contains(err.Error(), "10.0.0.7 instead of 127.0.0.1") {
		t.Errorf("Observe = %v", err)
	}
	m.Put("/etc/hosts", "# 10.0.0.7 api.planet\n10.0.0.7 other\nrubbish api.planet\n127.0.0.1 api.planet\n", 0o644, 0, 0)
	if _, err := a.Observe(t.Context(), m); err != nil {
		t.Error(err)
	}
}
