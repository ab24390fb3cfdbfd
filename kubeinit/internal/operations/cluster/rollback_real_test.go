//go:build integration && packages

package cluster

import (
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// dependentDebs are stand-ins that depend on each other as Debian's packages do. Each has a conffile.
const dependentDebs = `
pack() {
	rm -rf /tmp/p; mkdir -p /tmp/p/DEBIAN /tmp/p/etc /srv/r; echo default >/tmp/p/etc/$1.rules; echo /etc/$1.rules >/tmp/p/DEBIAN/conffiles
	printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: t <t@example.org>\nDescription: t\n%s\n' $1 $2 "${3:+Depends: $3}" >/tmp/p/DEBIAN/control
	dpkg-deb -Znone -b /tmp/p /srv/r
}
rm -rf /etc/apt/sources.list.d/* /etc/apt/apt.conf.d/* /var/lib/apt/lists/* /var/cache/apt/*.bin /var/lib/dpkg/updates/* /var/lib/dpkg/info/*.* /var/lib/dpkg/triggers/* /var/lib/apt/extended_states
: >/var/lib/dpkg/status
pack iptables 1; pack conntrack 1; pack runc 1; pack runc 2; pack containerd 1 'runc (>= 2)'; pack kubelet 1 'iptables, conntrack'; pack orphan 1
pack ufw 1 iptables; pack docker.io 1 containerd; pack podman 1 'runc (>= 2)'; pack either 1 'conntrack | iptables'
cd /srv/r; apt-ftparchive packages . >Packages
echo 'deb [trusted=yes] file:/srv/r ./' >/etc/apt/sources.list; apt-get update`

// rollBackAfter installs packages, runs the administrator's script and rolls the installation back from the journal.
func rollBackAfter(t *testing.T, install phase.Action, script string) {
	t.Helper()
	e := &phase.Executor{Hosts: map[string]host.Host{"node01": actiontest.NewScratchHost()}}
	if _, err := e.Apply(t.Context(), []phase.Step{{ID: "prepare/node01/packages", Phase: phase.Prepare, Host: "node01", Action: install}}); err != nil {
		t.Fatal(err)
	}
	actiontest.Shell(t, script)
	if _, err := e.Undo(t.Context(), nil, []string{"node01"}); err != nil {
		t.Errorf("after %q: %v", script, err)
	}
}

func TestRealAptRollbackKeepsPackagesThatOthersNeed(t *testing.T) {
	if !actiontest.InScratchRoot(t) {
		return
	}
	actiontest.Shell(t, dependentDebs)
	fromRepository := action.Packages{Versions: map[string]string{"kubelet": "1", "containerd": "*"}}
	var fromBundle action.Debs
	for _, name := range []string{"containerd_1_all.deb", "runc_2_all.deb", "conntrack_1_all.deb"} {
		p, err := programAt("/srv/r/" + name)
		if err != nil {
			t.Fatal(err)
		}
		fromBundle.Files = append(fromBundle.Files, action.Upload{Path: action.DebDir + "/" + name, SHA256: p.SHA256, Size: p.Size, Open: p.Open})
	}
	for _, tt := range []struct {
		name                string
		install             phase.Action
		before, later, want string
	}{
		{"dependants", fromRepository, "", "apt-get -y install ufw docker.io; apt-mark hold ufw", "containerd=1 docker.io=1 iptables=1 runc=2 ufw=1 "},
		{"alternatives", fromRepository, "", "apt-get -y install either", "either=1 iptables=1 "},
		{"marked as manually installed", fromRepository, "", "apt-get -y install conntrack", "conntrack=1 "},
		{"downgrade", fromRepository, "apt-get -y install runc=1", "", "runc=1 "},
		{"downgrade that breaks a dependant", fromRepository, "apt-get -y install runc=1", "apt-get -y install podman", "podman=1 runc=2 "},
		{"bundle", fromBundle, "", "apt-get update; apt-get -y install docker.io", "containerd=1 docker.io=1 runc=2 "},
		{"automatic removal", fromRepository, "", `apt-get -y install orphan; apt-mark auto orphan; echo 'APT::Get::AutomaticRemove "true";' >/etc/apt/apt.conf.d/auto`, "orphan=1 "},
	} {
		actiontest.Shell(t, tt.before)
		rollBackAfter(t, tt.install, tt.later)
		if got := actiontest.Shell(t, `dpkg-query -W -f '${Package}=${Version} ${db:Status-Status}' | sed s/installed//g`); got != tt.want {
			t.Errorf("%s: the host has %q, want %q", tt.name, got, tt.want)
		}
		actiontest.Shell(t, ": >/var/lib/dpkg/status; rm -rf /etc/*.rules /var/lib/dpkg/info/*.* /var/lib/apt/extended_states "+journal.Dir)
	}
}

func TestRealDnfRollbackKeepsPackagesThatOthersNeed(t *testing.T) {
	if !actiontest.InScratchRoot(t) {
		return
	}
	actiontest.Shell(t, `pack() {
			printf 'Name: %s\nVersion: 1\nRelease: 1\nSummary: t\nLicense: MIT\nBuildArch: noarch\nProvides: %s\n%s\n%%description\nt\n%%files\n' $1 ${1%.io} "${2:+Requires: $2}" >/tmp/p.spec
			rpmbuild --quiet -bb --define '_rpmdir /srv/r' /tmp/p.spec
		}
		pack iptables; pack conntrack; pack containerd.io; pack kubelet 'iptables conntrack'; pack kubeadm kubelet; pack nftables
		pack docker-ce containerd.io; pack firewalld 'nftables iptables'; createrepo_c -q /srv/r
		mkdir -p /etc/dnf/vars /etc/yum.repos.d; rm -f /etc/yum.repos.d/*; echo 9 >/etc/dnf/vars/releasever
		printf '[r]\nname=r\nbaseurl=file:///srv/r\ngpgcheck=0\n' >/etc/yum.repos.d/r.repo`)
	rollBackAfter(t, action.RPMs{Versions: map[string]string{"kubeadm": "*", "kubelet": "*", "containerd": "*", "nftables": "*"}}, "dnf -y install docker-ce firewalld")
	if got, want := actiontest.Shell(t, `rpm -qa --qf '%{NAME}\n' | sort | xargs`), "containerd.io docker-ce firewalld iptables nftables\n"; got != want {
		t.Errorf("the host has %q, want %q", got, want)
	}
}
