package certs

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// renewing are three control planes whose certificates can be renewed.
type renewing struct {
	inv   *inventory.Inventory
	hosts map[string]host.Host
	fakes map[string]*hosttest.Fake

	mu   sync.Mutex
	done []string // what changed something, in its order
}

func newRenewing(t *testing.T) *renewing {
	t.Helper()
	r := &renewing{inv: kubetest.Inventory(t), hosts: map[string]host.Host{}, fakes: map[string]*hosttest.Fake{}}
	r.inv.Cluster.ExternalNames = []string{"k8s.example.org"}
	a := kubetest.NewCA(t)
	for _, h := range r.inv.With(inventory.ControlPlane) {
		f := kubetest.NewPlane(t, h.Name)
		r.hosts[h.Name], r.fakes[h.Name] = f, f
		if err := f.WriteFile(t.Context(), etcdCertificate, a.Server(2), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := f.WriteFile(t.Context(), apiCertificate, a.Server(2), 0o644); err != nil {
			t.Fatal(err)
		}
		f.OnOutput("kubectl * exec etcd-"+h.Name+" -- etcdctl * endpoint health --cluster", "")
		f.On("kubeadm certs renew all", func(ctx context.Context, c hosttest.Call) hosttest.Result {
			r.note(h.Name + " renew")
			return hosttest.Result{Err: c.Host.WriteFile(ctx, etcdCertificate, a.Server(3), 0o644)}
		})
		for _, p := range kube.StaticPods {
			f.On("sh -c * kubeinit-renew /etc/kubernetes "+p.Name+" "+strconv.Itoa(p.Port)+" *", func(context.Context, hosttest.Call) hosttest.Result {
				r.note(h.Name + " " + p.Name)
				return hosttest.Result{}
			})
			f.OnOutput("sh -c * kubeinit-listen "+strconv.Itoa(p.Port), "")
		}
		f.On("kubectl * --server https://"+h.NodeIP.String()+":6443 get --raw /readyz", func(context.Context, hosttest.Call) hosttest.Result {
			r.note(h.Name + " ready")
			return hosttest.Result{}
		})
	}
	return r
}

func (r *renewing) note(what string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.done = append(r.done, what)
}

func (r *renewing) renew(t *testing.T, names ...string) error {
	t.Helper()
	return Renew(t.Context(), r.inv, r.hosts, names, func(line string) { t.Log(line) })
}

func turn(h string) []string {
	out := []string{h + " renew"}
	for _, p := range kube.StaticPods {
		out = append(out, h+" "+p.Name, h+" ready")
	}
	return out
}

func TestCertificatesAreRenewedOneHostAndOnePodAfterAnother(t *testing.T) {
	r := newRenewing(t)
	if err := r.renew(t); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(slices.Concat(turn("master01"), turn("master02"), turn("master03")), r.done); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

func TestOnlyNamedControlPlanesAreRenewed(t *testing.T) {
	r := newRenewing(t)
	if err := r.renew(t, "master02"); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(turn("master02"), r.done); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
	for _, name := range []string{"node01", "missing"} {
		if err := r.renew(t, "master01", name); cli.ExitCode(err) != cli.ExitUsage || !strings.Contains(err.Error(), name) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestUnhealthyEtcdIsLeftAlone(t *testing.T) {
	r := newRenewing(t)
	r.fakes["master01"].On("kubectl * endpoint health --cluster", kubetest.Exits(1, "https://192.168.10.103:2379 is unhealthy"))
	if err := r.renew(t); err == nil || !strings.Contains(err.Error(), "192.168.10.103") {
		t.Errorf("got %v", err)
	}
	if len(r.done) > 0 {
		t.Errorf("did %q", r.done)
	}
}

func TestDeadMemberDoesNotLetCertificatesExpire(t *testing.T) {
	for left, renews := range map[time.Duration]bool{15 * oneDay: false, 13 * oneDay: true} {
		r := newRenewing(t)
		f := r.fakes["master01"]
		f.On("kubectl * endpoint health --cluster", kubetest.Exits(1, "https://192.168.10.103:2379 is unhealthy"))
		f.OnOutput("sh -c * kubeinit-certificates *", listed(kubetest.NewCA(t), "/etc/kubernetes/scheduler.conf", "scheduler", left))
		if err := r.renew(t, "master01"); (err == nil) != renews || slices.Equal(r.done, turn("master01")) != renews {
			t.Errorf("%v left: did %q, %v", left, r.done, err)
		}
	}
}

func TestHostThatDoesNotComeBackIsTheLastOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRenewing(t)
		r.fakes["master01"].On("kubectl * --server https://192.168.10.101:6443 get --raw /readyz", kubetest.Exits(1, "etcd failed: reason withheld"))
		if err := r.renew(t); err == nil || !strings.Contains(err.Error(), "restart etcd") || !strings.Contains(err.Error(), "reason withheld") {
			t.Errorf("got %v", err)
		}
		if diff := cmp.Diff([]string{"master01 renew", "master01 etcd"}, r.done); diff != "" {
			t.Errorf("-want +got:\n%s", diff)
		}
	})
}

func TestPodThatDoesNotComeBackIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRenewing(t)
		r.fakes["master01"].On("sh -c * kubeinit-listen 10259", kubetest.Exits(1, ""))
		if err := r.renew(t); err == nil || !strings.Contains(err.Error(), "restart kube-scheduler") || !strings.Contains(err.Error(), "port 10259") {
			t.Errorf("got %v", err)
		}
	})
}

func TestCertificatesThatHaveAllExpiredAreRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRenewing(t)
		for name, f := range r.fakes {
			address := r.inv.Host(name).NodeIP.String()
			f.On("kubectl * 15s get --raw /readyz", kubetest.Exits(1, "certificate has expired"))
			f.On("systemctl is-active *", kubetest.Exits(3, ""))
			f.On("kubectl * --server https://"+address+":6443 get --raw /readyz", func(context.Context, hosttest.Call) hosttest.Result {
				r.mu.Lock()
				defer r.mu.Unlock()
				if !slices.Contains(r.done, "master03 kube-scheduler") { // no quorum yet
					return hosttest.Result{Stderr: "etcd failed\n", Code: 1}
				}
				r.done = append(r.done, name+" ready")
				return hosttest.Result{}
			})
		}
		if err := r.renew(t); err != nil {
			t.Fatal(err)
		}
		want := []string{"master01 ready", "master02 ready", "master03 ready"}
		if got := r.done[len(r.done)-3:]; !slices.Equal(got, want) || len(r.done) != 3*5+3 {
			t.Errorf("did %q", r.done)
		}
	})
}

func TestRenewalThatChangesNothingIsAnError(t *testing.T) {
	r := newRenewing(t)
	r.fakes["master01"].OnOutput("kubeadm certs renew all", "certificate is managed by an external CA")
	if err := r.renew(t); err == nil || !strings.Contains(err.Error(), "same as before") || len(r.done) > 0 {
		t.Errorf("got %v, did %q", err, r.done)
	}
}

// kubeletDir is a directory with the manifest of etcd.
func kubeletDir(t *testing.T) (dir, manifest, aside string) {
	t.Helper()
	dir = t.TempDir()
	manifest, aside = filepath.Join(dir, "manifests", "etcd.yaml"), filepath.Join(dir, "kubeinit-etcd.yaml")
	if err := os.MkdirAll(filepath.Dir(manifest), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(manifest, []byte("pod"), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir, manifest, aside
}

// restartHere runs the script on this machine, with programs of its own first.
func restartHere(t *testing.T, dir string, port, left int, programs string) (string, error) {
	t.Helper()
	c := exec.CommandContext(t.Context(), "sh", "-c", "sleep() { :; }\n"+restartScript, "kubeinit-renew", dir, "etcd", strconv.Itoa(port), strconv.Itoa(left), "1a")
	c.Env = append(os.Environ(), "PATH="+programs+":"+os.Getenv("PATH"), "DIR="+dir)
	out, err := c.CombinedOutput()
	return string(out), err
}

func isThere(t *testing.T, file string) bool {
	t.Helper()
	_, err := os.Stat(file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		t.Fatal(err)
	}
	return err == nil
}

func TestManifestIsAwayUntilThePodHasStopped(t *testing.T) {
	dir, manifest, aside := kubeletDir(t)
	// This awk reports a listener once, and records where the manifest is.
	awk := "#!/bin/sh\ncat >/dev/null\nls \"$DIR\" \"$DIR/manifests\" >>\"$DIR/seen\"\n[ ! -e \"$DIR/once\" ] || exit 1\n: >\"$DIR/once\"\n"
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "awk"), []byte(awk), 0o700); err != nil {
		t.Fatal(err)
	}
	if out, err := restartHere(t, dir, 2379, 5, bin); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if !isThere(t, manifest) || isThere(t, aside) {
		t.Error("the manifest is not back")
	}
	seen, err := os.ReadFile(filepath.Join(dir, "seen"))
	if err != nil {
		t.Fatal(err)
	}
	if strings.Count(string(seen), "kubeinit-etcd.yaml") != 2 || strings.Contains(string(seen), "\netcd.yaml") {
		t.Errorf("meanwhile:\n%s", seen)
	}
}

func TestManifestComesBackWhateverHappens(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := l.Addr().(*net.TCPAddr).Port
	dir, manifest, aside := kubeletDir(t)
	if out, err := restartHere(t, dir, port, 0, ""); err == nil || !strings.Contains(out, "etcd did not stop") {
		t.Errorf("a pod that does not stop: %v: %s", err, out)
	}
	if !isThere(t, manifest) || isThere(t, aside) {
		t.Error("the manifest is not back")
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(manifest, aside); err != nil { // as a power cut leaves it
		t.Fatal(err)
	}
	if out, err := restartHere(t, dir, port, 0, ""); err != nil || !isThere(t, manifest) || isThere(t, aside) {
		t.Errorf("the next one: %v: %s", err, out)
	}
	if err := os.Remove(manifest); err != nil {
		t.Fatal(err)
	}
	if out, err := restartHere(t, dir, port, 0, ""); err == nil || !strings.Contains(out, "is missing") {
		t.Errorf("without a manifest: %v: %s", err, out)
	}
}

func TestNamesThatAreNewAreInRenewedCertificates(t *testing.T) {
	r := newRenewing(t)
	r.inv.Cluster.ExternalNames = []string{"k8s.example.org", "new.example.org"}
	in := kubetest.Reference(t, nil)
	text, err := in.Decisions.Encode()
	if err != nil {
		t.Fatal(err)
	}
	var configs []string
	for _, f := range r.fakes {
		if err := f.WriteFile(t.Context(), kube.DecisionsFile, text, 0o600); err != nil {
			t.Fatal(err)
		}
		f.On("sh -c * kubeinit-names *", func(ctx context.Context, c hosttest.Call) hosttest.Result {
			config, err := c.Host.ReadFile(ctx, c.Args[len(c.Args)-2])
			configs = append(configs, string(config))
			r.note(c.Host.Name() + " names")
			return hosttest.Result{Err: err}
		})
	}
	if err := r.renew(t, "master02"); err != nil {
		t.Fatal(err)
	}
	if r.done[0] != "master02 names" || r.done[1] != "master02 renew" {
		t.Errorf("done %q, want new names before the renewal, which keeps them", r.done)
	}
	for _, want := range []string{"- new.example.org\n", "- k8s.example.org\n", "- 192.0.2.7\n", "advertiseAddress: 192.168.10.102", "certificatesDir: " + reissueDir} {
		if len(configs) != 1 || !strings.Contains(configs[0], want) {
			t.Errorf("no %q in %q", want, configs)
		}
	}
}
