//go:build integration && packages

package command

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/steps"
)

// enterScratchRoot runs a command in a copy-on-write view of this machine that lives in memory,
// with loopback as its only network.
const enterScratchRoot = `mount -t tmpfs none "$0"; cd "$0"; mkdir up work root
mount -t overlay overlay -o lowerdir=/,upperdir=up,workdir=work root
mount --rbind /dev root/dev; mount -t proc proc root/proc; mount -t tmpfs none root/run; mount -t tmpfs none root/tmp
cp "$1" root/tmp/test; cp -r "$2" root/tmp/inventory; mkdir root/tmp/cwd; shift 2; ip link set lo up
exec chroot root env -C /tmp/cwd -u TMPDIR KUBEINIT_TEST_SCRATCH=1 /tmp/test "$@"`

// inScratchRoot says whether the test runs in a scratch root; if not, it runs it again in one.
func inScratchRoot(t *testing.T) bool {
	t.Helper()
	if os.Getenv("KUBEINIT_TEST_SCRATCH") != "" {
		return true
	}
	self, err1 := os.Executable()
	data, err2 := filepath.Abs("../inventory") // for kubetest.Reference
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child",
		"sh", "-ec", enterScratchRoot, t.TempDir(), self, data, "-test.v", "-test.run=^"+t.Name()+"$").CombinedOutput()
	if t.Logf("%s", out); err != nil {
		t.Fatal(err)
	}
	return false
}

func shell(t *testing.T, script string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// scratchHost is the scratch root as a host.
type scratchHost struct{}

func (scratchHost) Name() string { return "node01" }
func (scratchHost) Close() error { return nil }

func (h scratchHost) RunUnit(ctx context.Context, _ string, c host.Command) (host.Output, error) {
	return h.Run(ctx, c)
}

func (scratchHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	cmd := exec.CommandContext(ctx, "env", slices.Concat(c.Env, c.Args)...)
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.Stdin, &stdout, &stderr
	err := cmd.Run()
	if exit, ran := errors.AsType[*exec.ExitError](err); ran {
		err = &host.ExitError{Host: "node01", Args: c.Args, Code: exit.ExitCode(), Tail: strings.Split(stderr.String(), "\n")}
	}
	return host.Output{Stdout: stdout.String(), Stderr: stderr.String()}, err
}

func (scratchHost) ReadFile(_ context.Context, name string) ([]byte, error) { return os.ReadFile(name) }

func (scratchHost) Stat(_ context.Context, name string) (host.Info, error) {
	info, err := os.Lstat(name)
	if err != nil {
		return host.Info{}, err
	}
	return host.Info{Mode: info.Mode(), Size: info.Size()}, nil
}

func (scratchHost) WriteFile(_ context.Context, name string, data []byte, mode fs.FileMode) error {
	return errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, data, mode), os.Chmod(name, mode))
}

func (h scratchHost) Upload(ctx context.Context, name string, r io.Reader, _ int64, mode fs.FileMode) error {
	data, err := io.ReadAll(r)
	return errors.Join(err, h.WriteFile(ctx, name, data, mode))
}

func (scratchHost) Remove(_ context.Context, name string) error {
	if err := os.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// makeRepositories builds signed repositories in the layout of pkgs.k8s.io, and one that stands
// for the distribution's. The packages hold scripts that print a version. It needs the shell
// functions pack DIR NAME VERSION DEPENDENCY and index DIR.
const makeRepositories = `
export GNUPGHOME=/tmp/gpg; mkdir -m 700 $GNUPGHOME
gpg -q --batch --passphrase '' --quick-gen-key test@example.org rsa2048 sign never
program() { mkdir -p "$(dirname "$1")"; printf '#!/bin/sh\necho v%s\n' "$2" >"$1"; chmod 755 "$1"; }
for minor in 34 35; do
	dir=/srv/repo/core:/stable:/v1.$minor; mkdir -p $dir/deb $dir/rpm
	for patch in 9 10; do
		printf 'Package: kubeadm\nVersion: 1.%s.%s-1.1\n\n' $minor $patch >>$dir/deb/Packages
		pack $dir kubeadm 1.$minor.$patch ''; pack $dir kubectl 1.$minor.$patch ''; pack $dir kubelet 1.$minor.$patch kubernetes-cni
	done
	pack $dir kubernetes-cni 1.7.1 ''; index $dir
done
dir=/srv/repo/distribution; mkdir -p $dir/deb $dir/rpm; pack $dir $runtime 1.7.24 ''; index $dir
`

const aptRepositories = `runtime=containerd
pack() {
	rm -rf /tmp/p; program /tmp/p/usr/bin/$2 $3; mkdir /tmp/p/DEBIAN
	printf 'Package: %s\nVersion: %s-1.1\nArchitecture: all\nMaintainer: t <t@example.org>\nDescription: t\nDepends: %s\n' $2 $3 ${4:-dpkg} >/tmp/p/DEBIAN/control
	dpkg-deb -Znone -b /tmp/p $1/deb
}
index() { (cd $1/deb; apt-ftparchive packages . >Packages; apt-ftparchive release . | gpg --clearsign >/tmp/InRelease; mv /tmp/InRelease .; gpg -a --export >Release.key); }
rm -rf /etc/apt/sources.list /etc/apt/sources.list.d/* /etc/apt/apt.conf.d/* /var/lib/apt/lists/* /var/cache/apt/*.bin
dpkg --purge --force-all containerd kubeadm kubectl kubelet kubernetes-cni 2>/dev/null
echo 'Acquire::https::CaInfo "/srv/ca.pem";' >/etc/apt/apt.conf.d/test
echo "deb [trusted=yes] $URL/distribution/deb/ /" >/etc/apt/sources.list
` + makeRepositories

const dnfRepositories = `runtime=containerd.io
pack() {
	program /tmp/p/$2 $3
	printf 'Name: %s\nVersion: %s\nRelease: 150500.1.1\nSummary: t\nLicense: MIT\nBuildArch: noarch\nAutoReq: no\nProvides: %s\n%s\n%%description\nt\n%%install\ninstall -D /tmp/p/%s %%{buildroot}/usr/bin/%s\n%%files\n/usr/bin/%s\n' \
		$2 $3 ${2%.io} "${4:+Requires: $4}" $2 $2 $2 >/tmp/p.spec
	rpmbuild --quiet -bb --define "_rpmdir $1/rpm" --define '__os_install_post %{nil}' /tmp/p.spec
}
index() { rpmsign --define '_gpg_name test@example.org' --define '__gpg /usr/bin/gpg' --addsign $1/rpm/noarch/*; createrepo_c -q $1/rpm; gpg -a --export >$1/rpm/repodata/repomd.xml.key; }
mkdir -p /etc/dnf/vars /etc/yum.repos.d; rm -f /etc/yum.repos.d/*; echo 9 >/etc/dnf/vars/releasever
printf '[main]\nsslcacert=/srv/ca.pem\n' >/etc/dnf/dnf.conf
printf '[docker]\nname=docker\nbaseurl=%s\ngpgcheck=0\n' $URL/distribution/rpm >/etc/yum.repos.d/docker.repo
` + makeRepositories

func TestRealAptInstallsFromTheRepository(t *testing.T) {
	if !inScratchRoot(t) {
		return
	}
	installAndUpgrade(t, aptRepositories, "debian", "apt-get -qq update; apt-get -y upgrade",
		`dpkg-query -W -f '${db:Status-Status} ${Package}\n' | awk '$1 == "installed" && $2 ~ /^(kube|containerd$)/'; apt-mark showhold`, func() {
			if held := shell(t, "apt-mark showhold"); held != "kubeadm\nkubectl\nkubelet\n" {
				t.Errorf("held are %q", held)
			}
		})
}

func TestRealDnfInstallsFromTheRepository(t *testing.T) {
	if !inScratchRoot(t) {
		return
	}
	installAndUpgrade(t, dnfRepositories, "rhel", "dnf -y upgrade", "rpm -qa 'kube*' 'containerd*'", func() {})
}

// listsLocker holds the lock of apt's lists, as its daily run does, until apt-get update has failed once.
type listsLocker struct {
	scratchHost
	lock *os.File
}

func (h listsLocker) RunUnit(ctx context.Context, _ string, c host.Command) (host.Output, error) {
	defer h.lock.Close()
	return h.Run(ctx, c)
}

// installAndUpgrade takes a host without packages to 1.34, 1.35 and back.
func installAndUpgrade(t *testing.T, repositories, distribution, upgradeAll, list string, installed func()) {
	server := httptest.NewTLSServer(http.FileServer(http.Dir("/srv/repo")))
	defer server.Close()
	if err := (scratchHost{}).WriteFile(t.Context(), "/srv/ca.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o644); err != nil {
		t.Fatal(err)
	}
	shell(t, "URL="+server.URL+"\n"+repositories)
	c := kubetest.Reference(t, func(i *inventory.Inventory) {
		i.Cluster.Source, i.Cluster.PackageRepository = inventory.SourcePackages, server.URL
	})
	lock, err := os.Create("/var/lib/apt/lists/lock")
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.FcntlFlock(lock.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK}); err != nil {
		t.Fatal(err)
	}
	c.Hosts["node01"] = listsLocker{lock: lock}
	e := &phase.Executor{Hosts: c.Hosts}
	for _, round := range []struct{ version, want string }{{"1.34.9", "1.34.9"}, {"1.35", "1.35.10"}} {
		c.Inventory.Cluster.Version = round.version
		s := &supply{inv: c.Inventory, hosts: c.Hosts, client: server.Client()}
		if c.Decisions.Versions.Kubernetes, err = s.offered(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		in := steps.Input{Inventory: c.Inventory, Decisions: c.Decisions, Hosts: c.Hosts, Random: rand.Reader}
		in.Program = func(string) steps.Program { return steps.Program(kubetest.Program()) }
		gathered := &facts.Facts{OSLike: []string{distribution}, Versions: map[string]string{"nft": ""}}
		if err := s.runtimes(t.Context(), &preflight.Report{Hosts: []preflight.HostReport{{Name: "node01", Facts: gathered}}}, &in); err != nil {
			t.Fatal(err)
		}
		if v := in.Containerd["node01"].String(); v != "1.7.24" {
			t.Errorf("the host is going to get containerd %s", v)
		}
		in.Containerd = c.Containerd()
		all, err := steps.All(in)
		if err != nil {
			t.Fatal(err)
		}
		all = slices.DeleteFunc(all, func(s phase.Step) bool {
			return !strings.HasPrefix(s.ID, "prepare/node01/repository") && s.ID != "prepare/node01/packages"
		})
		if round.version == "1.35" { // as kubeinit upgrade does it
			b, err := steps.NewBuilder(in)
			if err != nil {
				t.Fatal(err)
			}
			all[2].ID, all[2].Action = "nodes/node01/packages", b.Packages(c.Inventory.Host("node01"), action.Packages{
				Versions: map[string]string{"kubeadm": "1.35.10-*", "kubelet": "1.35.10-*"}, Onward: true,
			})
			all[2].Phase = phase.Nodes
		}
		for run := range 2 {
			result, err := e.Apply(t.Context(), all)
			if err != nil {
				t.Fatalf("%v\n%+v", err, result.Failures)
			}
			if run == 1 && len(result.Changes()) > 0 {
				t.Errorf("the second run changes %v", result.Changes())
			}
		}
		installed()
		shell(t, upgradeAll)
		if got := shell(t, "kubelet; kubernetes-cni"); got != "v"+round.want+"\nv1.7.1\n" {
			t.Errorf("version %s: after a system upgrade the host has %q", round.version, got)
		}
	}
	if result, err := e.Undo(t.Context(), nil, []string{"node01"}); err != nil {
		t.Fatalf("%v\n%+v", err, result.Failures)
	}
	if left := shell(t, list+"; find /etc/apt /etc/yum.repos.d /etc/pki -name '*kubernetes*' 2>/dev/null || true"); left != "" {
		t.Errorf("the rollback left %q", left)
	}
}

func TestRealRegistryImageIsImportedWithItsDigestAndPinned(t *testing.T) {
	if !inScratchRoot(t) {
		return
	}
	config, err := containerd.Render(containerd.Config{Version: containerd.Version{Major: 1, Minor: 6}, Sandbox: "127.0.0.1:5000/k8s/pause:3.10.1"})
	if err := errors.Join(err, (scratchHost{}).WriteFile(t.Context(), "/tmp/config.toml", config, 0o644)); err != nil {
		t.Fatal(err)
	}
	// Both daemons end with the test's PID namespace.
	shell(t, `printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /tmp/registry}}\nhttp: {addr: "127.0.0.1:5000"}\n' >/tmp/registry.yaml
		docker-registry serve /tmp/registry.yaml >/tmp/registry.log 2>&1 &
		containerd --config /tmp/config.toml --root /tmp/containerd >/tmp/containerd.log 2>&1 &
		for i in $(seq 120); do ss -Htln | grep -q :5000 && ctr version && exit; sleep 1; done; cat /tmp/*.log; exit 1`)
	const ref, out = "127.0.0.1:5000/k8s/pause:3.10.1", "/tmp/a.bundle"
	index, _ := pushIndex(t, ref)
	mustRun(t, cli.ExitDone, append(pullArgs(t, out, ref), "--pull")...)
	b := must(bundle.Open(out))
	f := b.Of(bundle.Image)[0]
	images := action.Images{Name: f.Name(), SHA256: f.SHA256, Size: f.Size, Refs: f.Images, Open: func() (io.ReadCloser, error) { return b.Content(f) }}
	e := &phase.Executor{Hosts: map[string]host.Host{"node01": scratchHost{}}}
	if result, err := e.Apply(t.Context(), []phase.Step{{ID: "prepare/node01/image", Phase: phase.Prepare, Host: "node01", Action: images}}); err != nil {
		t.Fatalf("%v\n%+v", err, result.Failures)
	}
	if got := shell(t, "ctr -n k8s.io images ls name=="+ref); !strings.Contains(got, index.String()) || !strings.Contains(got, "io.cri-containerd.pinned=pinned") {
		t.Errorf("want %s, pinned:\n%s", index, got)
	}
	shell(t, "ctr plugins ls id==cri | grep -w ok || { cat /tmp/containerd.log; exit 1; }")
}
