package etcd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// rooted is a control plane whose files lie in a directory of this machine. Its shell is
// the real one; etcd, containerd, systemd and the API are a few lines of it.
type rooted struct {
	host.Host // for what a rooted does not do
	dir       string

	mu    sync.Mutex
	last  string // words of the command after which the workstation loses power; empty: never
	ended bool
}

// rootedPrograms are those that a rooted has instead of the machine's. etcdutl writes its
// arguments into the new data, ctr mounts nothing, and kubectl notes what it is asked.
var rootedPrograms = map[string]string{
	"ctr":         `exit 1`,
	"etcdutl":     `[ "$1 $2" != "snapshot status" ] || { echo '"Revision" : 994'; exit; }; for a; do case $a in --data-dir=*) d=${a#*=};; esac; done; [ "$1 $2" = "snapshot restore" ] && mkdir -p "$d/member/snap" && { cat "$3"; echo "$@"; } >"$d/member/snap/db"`,
	"systemctl":   `case $1 in show) echo inactive;; esac`,
	"systemd-run": `for a; do :; done; sh "$a" || :`,
	"kubectl":     `echo "$@" >>ROOT/asked`,
	"sleep":       `:`,
	"sync":        `:`,
	"nft":         `:`,
	"kill":        `:`,
}

func newRooted(t *testing.T, name, address string) *rooted {
	t.Helper()
	r := &rooted{Host: hosttest.NewFake(name), dir: t.TempDir()}
	put := func(file, text string, mode fs.FileMode) {
		t.Helper()
		file = filepath.Join(r.dir, file)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(text), mode)); err != nil {
			t.Fatal(err)
		}
	}
	for p, text := range rootedPrograms {
		put("bin/"+p, "#!/bin/sh\n"+strings.ReplaceAll(text, "ROOT", r.dir)+"\n", 0o700)
	}
	manifest := strings.ReplaceAll(strings.Replace(kubetest.EtcdManifest, "--name=master01", "--initial-advertise-peer-urls=https://"+address+":2380\n    - --name="+name, 1), "192.168.10.101", address)
	put("/etc/kubernetes/manifests/etcd.yaml", manifest, 0o600)
	put("/etc/kubernetes/manifests/kube-apiserver.yaml", "kind: Pod", 0o600)
	put(kube.AdminConf, "admin", 0o600)
	put("/var/lib/etcd/member/snap/db", "old of "+name, 0o600)
	put("/proc/1/comm", "systemd\n", 0o600)
	return r
}

// inside leads places of a control plane into the directory.
func (r *rooted) inside(text string) string {
	for _, place := range []string{"/etc/kubernetes", "/var/lib/etcd", "/var/lib/kubeinit", "/run/kubeinit", "/proc/"} {
		text = strings.ReplaceAll(text, place, r.dir+place)
	}
	return text
}

// lives fails after the last command.
func (r *rooted) lives(command string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ended {
		return errors.New("the workstation lost power")
	}
	r.ended = r.last != "" && strings.Contains(command, r.last)
	return nil
}

// Run runs a command here.
func (r *rooted) Run(ctx context.Context, c host.Command) (host.Output, error) {
	if err := r.lives(strings.Join(c.Args, " ")); err != nil {
		return host.Output{}, err
	}
	args := make([]string, len(c.Args))
	for i, a := range c.Args {
		args[i] = r.inside(a)
	}
	var out, problem bytes.Buffer
	p := exec.CommandContext(ctx, "env", append([]string{"PATH=" + r.dir + "/bin:" + os.Getenv("PATH")}, args...)...)
	p.Stdin, p.Stdout, p.Stderr = c.Stdin, &out, &problem
	err := p.Run()
	if exit, ran := errors.AsType[*exec.ExitError](err); ran {
		err = &host.ExitError{Host: r.Name(), Args: c.Args, Code: exit.ExitCode(), Tail: strings.Split(strings.TrimSpace(problem.String()), "\n")}
	}
	return host.Output{Stdout: out.String(), Stderr: problem.String()}, err
}

// ReadFile reads a file.
func (r *rooted) ReadFile(_ context.Context, name string) ([]byte, error) {
	data, err := os.ReadFile(r.inside(name))
	if path.Ext(name) == ".sh" { // a unit is known by its program
		data = bytes.ReplaceAll(data, []byte(r.dir), nil)
	}
	return data, err
}

// Stat describes a file.
func (r *rooted) Stat(_ context.Context, name string) (host.Info, error) {
	info, err := os.Stat(r.inside(name))
	if err != nil {
		return host.Info{}, err
	}
	return host.Info{Mode: info.Mode(), Size: info.Size()}, nil
}

// WriteFile writes a file.
func (r *rooted) WriteFile(ctx context.Context, name string, data []byte, mode fs.FileMode) error {
	return r.Upload(ctx, name, bytes.NewReader(data), int64(len(data)), mode)
}

// Upload writes a file.
func (r *rooted) Upload(_ context.Context, name string, from io.Reader, _ int64, mode fs.FileMode) error {
	if err := r.lives("write " + name); err != nil {
		return err
	}
	data, err := io.ReadAll(from)
	if path.Ext(name) == ".sh" {
		data = []byte(r.inside(string(data)))
	}
	return errors.Join(err, os.MkdirAll(filepath.Dir(r.inside(name)), 0o700), os.WriteFile(r.inside(name), data, mode))
}

// Remove removes a file.
func (r *rooted) Remove(_ context.Context, name string) error { return os.RemoveAll(r.inside(name)) }

// read returns the text of the one file that a pattern has, or says how many there are.
func (r *rooted) read(t *testing.T, pattern string) string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(r.dir, pattern))
	if err != nil {
		t.Fatal(err)
	}
	if len(found) != 1 {
		return fmt.Sprintf("%d files", len(found))
	}
	text, err := os.ReadFile(found[0])
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// lost are the control planes of the reference deployment, of which some are left.
type lost struct {
	Restore
	left []*rooted
}

func newLost(t *testing.T, left ...string) *lost {
	t.Helper()
	inv := kubetest.Inventory(t)
	l := &lost{Restore: Restore{Inventory: inv, Hosts: map[string]host.Host{}}}
	for _, h := range inv.With(inventory.ControlPlane) {
		if !slices.Contains(left, h.Name) {
			l.Dead = append(l.Dead, h.Name)
			continue
		}
		r := newRooted(t, h.Name, h.NodeIP.String())
		l.left, l.Hosts[h.Name] = append(l.left, r), r
	}
	text := withDigest([]byte("snapshot"))
	var err error
	if l.Snapshot, err = CheckSnapshot(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(text)), nil }); err != nil {
		t.Fatal(err)
	}
	return l
}

// restore does what the command does. It returns the changes that were planned.
func (l *lost) restore(t *testing.T) (changes int, err error) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { // the waits take no real time
		var steps []phase.Step
		if steps, err = l.Steps(t.Context()); err != nil {
			return
		}
		e := &phase.Executor{Hosts: l.Hosts}
		var p phase.Plan
		if p, err = e.Plan(t.Context(), steps); err != nil {
			return
		}
		changes = p.Changes()
		for _, s := range p.Steps {
			if strings.HasSuffix(s.ID, "/switch") && len(s.Changes) > 0 && s.Changes[0].Destroys == "" {
				t.Errorf("%s is not declared destructive", s.ID)
			}
		}
		e.Approve(p)
		_, err = e.Apply(t.Context(), steps)
	})
	return changes, err
}

// check looks whether everything is as it must be afterwards, however often it began.
func (l *lost) check(t *testing.T, when string) {
	t.Helper()
	var cluster []string
	for _, r := range l.left {
		cluster = append(cluster, r.Name()+"=https://"+l.Inventory.Host(r.Name()).NodeIP.String()+":2380")
	}
	for _, r := range l.left {
		for file, want := range map[string]string{
			"var/lib/etcd/kubeinit-before-*/member/snap/db": "old of " + r.Name(),
			"etc/kubernetes/manifests/kube-apiserver.yaml":  "kind: Pod",
			"etc/kubernetes/kubeinit-*":                     "0 files",
			"var/lib/etcd/kubeinit-restore-*":               "0 files",
			"var/lib/etcd/kubeinit-new*":                    "0 files",
		} {
			if got := r.read(t, file); got != want {
				t.Errorf("%s: %s: %s has %q, want %q", when, r.Name(), file, got, want)
			}
		}
		for file, want := range map[string]string{
			"var/lib/etcd/member/snap/db":        "--name=" + r.Name() + " --initial-advertise-peer-urls=https://" + l.Inventory.Host(r.Name()).NodeIP.String() + ":2380 --initial-cluster=" + strings.Join(cluster, ",") + " ",
			"etc/kubernetes/manifests/etcd.yaml": "--name=" + r.Name(),
		} {
			if got := r.read(t, file); !strings.Contains(got, want) {
				t.Errorf("%s: %s: %s has %q, want %q in it", when, r.Name(), file, got, want)
			}
		}
	}
	for _, dead := range l.Dead {
		if asked := l.left[0].read(t, "asked"); !strings.Contains(asked, "delete node "+dead) {
			t.Errorf("%s: %s is still a node: %s", when, dead, asked)
		}
	}
}

func TestMembersThatAreLeftMakeANewCluster(t *testing.T) {
	l := newLost(t, "master01", "master03")
	if n, err := l.restore(t); err != nil || n == 0 {
		t.Fatalf("%d changes, %v", n, err)
	}
	l.check(t, "one of three is lost")
}

// The workstation loses power at any of these commands, and the same restoration goes on.
func TestInterruptedRestoreResumes(t *testing.T) {
	testwait.Slow(t)
	for _, last := range []string{"kubeinit-restore-switch", "mv -f /etc/kubernetes/kubeinit-etcd.yaml"} {
		l := newLost(t, "master01")
		first := l.left[0]
		first.last = last
		if _, err := l.restore(t); err == nil {
			t.Fatalf("%s: it came to its end", last)
		}
		first.last, first.ended = "", false
		if _, err := l.restore(t); err != nil {
			t.Fatalf("after %s: %v", last, err)
		}
		l.check(t, "ended after "+last)
	}
}

// An older snapshot is restored after a newer one. Watchers of the API must not wait for a future revision.
func TestRevisionsGoOnlyUp(t *testing.T) {
	testwait.Slow(t)
	bumped := func(l *lost) (all []int64) {
		for _, r := range l.left {
			_, rest, _ := strings.Cut(r.read(t, "var/lib/etcd/member/snap/db"), "--bump-revision=")
			n, err := strconv.ParseInt(strings.Fields(rest + " -")[0], 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, n)
		}
		return all
	}
	l := newLost(t, "master01", "master03")
	l.left[1].last = "kubeinit-restore-switch" // ended between the two, and later goes on
	if _, err := l.restore(t); err == nil {
		t.Fatal("it came to its end")
	}
	l.left[1].last, l.left[1].ended = "", false
	if _, err := l.restore(t); err != nil {
		t.Fatal(err)
	}
	l.check(t, "ended once")
	got := bumped(l)
	// synctest begins in the year 2000.
	if want := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli() - 994; got[0] != got[1] || got[0] < want {
		t.Errorf("revisions begin %d after that of the snapshot, want the same on all and at least %d", got, want)
	}
}

func TestNothingStopsIfTheSnapshotCannotBeUnpacked(t *testing.T) {
	l := newLost(t, "master01", "master02")
	if err := os.Remove(filepath.Join(l.left[1].dir, "bin", "etcdutl")); err != nil {
		t.Fatal(err)
	}
	_, err := l.restore(t)
	if err == nil || !strings.Contains(err.Error(), "has etcdutl: put it into /usr/local/bin") {
		t.Errorf("got %v", err)
	}
	for _, r := range l.left {
		if r.read(t, "etc/kubernetes/manifests/etcd.yaml") == "0 files" || r.read(t, "var/lib/etcd/member/snap/db") != "old of "+r.Name() {
			t.Errorf("%s was touched", r.Name())
		}
	}
}

func TestInvalidSnapshotIsRefused(t *testing.T) {
	for _, text := range []string{"", "no snapshot, but a text that is longer than a digest"} {
		if _, err := CheckSnapshot(func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(text)), nil }); err == nil {
			t.Errorf("%q is taken", text)
		}
	}
}

// encrypted is a snapshot with a Secret under key 2, and a superseded revision under key 1.
func encrypted(t *testing.T) action.Content {
	t.Helper()
	secret := "\n\x1b/registry/secrets/default/s\x10\x05\x18\x05 \x01*\x80\x02k8s:enc:secretbox:v1:key%d:data"
	text := withDigest(fmt.Appendf(make([]byte, 1<<20-100), secret+secret+" a ConfigMap that quotes k8s:enc:secretbox:v1:key9:", 1, 2))
	c, err := CheckSnapshot(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(text)), nil })
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestRestoreNeedsTheKeyOfTheSnapshot(t *testing.T) {
	testwait.Slow(t)
	ring := func(n int) []byte {
		return fmt.Appendf(nil, "resources: [{providers: [{secretbox: {keys: [{name: key%d, secret: x}]}}, {identity: {}}]}]", n)
	}
	l := newLost(t, "master01")
	l.Snapshot = encrypted(t)
	for _, tt := range []struct {
		key  int
		want string
	}{{0, "has no " + encryption.File}, {2, ""}, {3, "encrypted with key2"}} {
		if tt.key > 0 {
			if err := l.left[0].WriteFile(t.Context(), encryption.File, ring(tt.key), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := l.Steps(t.Context()); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("key %d: %v, want %q", tt.key, err, tt.want)
		}
	}
	l.Keys = ring(2)
	if _, err := l.restore(t); err != nil {
		t.Fatal(err)
	}
	if now, old := l.left[0].read(t, encryption.File), l.left[0].read(t, "var/lib/etcd/kubeinit-encryption-before-*"); now != string(ring(2)) || old != string(ring(3)) {
		t.Errorf("keys %q, kept %q", now, old)
	}
}

func TestSeedNeverReplacesData(t *testing.T) {
	l := newLost(t, "master01")
	h := l.left[0]
	seed := func() error { return Seed(t.Context(), h, l.Snapshot, "https://192.0.2.1:2380", "etcd:3", nil) }
	if err := seed(); err == nil || h.read(t, Database) != "old of master01" {
		t.Fatalf("a host with data: %v", err)
	}
	if err := errors.Join(os.RemoveAll(h.inside(kube.EtcdData)), os.RemoveAll(h.inside(kube.Dir)), seed()); err != nil {
		t.Fatal(err)
	}
	if got := h.read(t, Database); !strings.Contains(got, "--initial-cluster=master01=https://192.0.2.1:2380 ") || h.read(t, "var/lib/etcd/kubeinit-*") != "0 files" {
		t.Errorf("data %q", got)
	}
}
