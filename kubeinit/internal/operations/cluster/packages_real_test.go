//go:build integration && packages

package cluster

import (
	"context"
	"crypto/rand"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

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
	if !actiontest.InScratchRoot(t) {
		return
	}
	installAndUpgrade(t, aptRepositories, "debian", "apt-get -qq update; apt-get -y upgrade",
		`dpkg-query -W -f '${db:Status-Status} ${Package}\n' | awk '$1 == "installed" && $2 ~ /^(kube|containerd$)/'; apt-mark showhold`, func() {
			if held := actiontest.Shell(t, "apt-mark showhold"); held != "kubeadm\nkubectl\nkubelet\n" {
				t.Errorf("held are %q", held)
			}
		})
}

func TestRealDnfInstallsFromTheRepository(t *testing.T) {
	if !actiontest.InScratchRoot(t) {
		return
	}
	installAndUpgrade(t, dnfRepositories, "rhel", "dnf -y upgrade", "rpm -qa 'kube*' 'containerd*'", func() {})
}

// listsLocker holds the lock of apt's lists, as its daily run does, until apt-get update has failed once.
type listsLocker struct {
	actiontest.ScratchHost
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
	if err := actiontest.NewScratchHost().WriteFile(t.Context(), "/srv/ca.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o644); err != nil {
		t.Fatal(err)
	}
	actiontest.Shell(t, "URL="+server.URL+"\n"+repositories)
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
	c.Hosts["node01"] = listsLocker{actiontest.NewScratchHost(), lock}
	e := &phase.Executor{Hosts: c.Hosts}
	for _, round := range []struct{ version, want string }{{"1.34.9", "1.34.9"}, {"1.35", "1.35.10"}} {
		c.Inventory.Cluster.Version = round.version
		s := &packageSource{inv: c.Inventory, hosts: c.Hosts, client: server.Client()}
		if c.Decisions.Versions.Kubernetes, err = s.offered(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		in := steps.Input{Inventory: c.Inventory, Decisions: c.Decisions, Hosts: c.Hosts, Random: rand.Reader}
		in.Program = func(string) steps.Program { return steps.Program(kubetest.Program()) }
		gathered := &facts.Facts{OSLike: []string{distribution}, Versions: map[string]string{"nft": ""}}
		if err := s.fillInput(t.Context(), &preflight.Report{Hosts: []preflight.HostReport{{Name: "node01", Facts: gathered}}}, &in); err != nil {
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
				Versions: map[string]string{"kubeadm": "1.35.10-*", "kubelet": "1.35.10-*"}, Upgrade: true,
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
		actiontest.Shell(t, upgradeAll)
		if got := actiontest.Shell(t, "kubelet; kubernetes-cni"); got != "v"+round.want+"\nv1.7.1\n" {
			t.Errorf("version %s: after a system upgrade the host has %q", round.version, got)
		}
	}
	if result, err := e.Undo(t.Context(), nil, []string{"node01"}); err != nil {
		t.Fatalf("%v\n%+v", err, result.Failures)
	}
	if left := actiontest.Shell(t, list+"; find /etc/apt /etc/yum.repos.d /etc/pki -name '*kubernetes*' 2>/dev/null || true"); left != "" {
		t.Errorf("the rollback left %q", left)
	}
}
