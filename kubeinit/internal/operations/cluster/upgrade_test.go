package cluster

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/upgrade"
)

func TestContainerdIsRenewedWhereTheReleaseMustHaveIt(t *testing.T) {
	for _, tt := range []struct {
		name      string
		source    inventory.Source
		mode      string
		installed int // the minor version of containerd 1
		candidate string
		want      string // version, or a part of the error
	}{
		{"it may stay", inventory.SourceAPT, inventory.ContainerdManaged, 7, "2.1.4~ds1-3", ""},
		{"from the archive", inventory.SourceAPT, inventory.ContainerdManaged, 5, "2.1.4~ds1-3", "2.1.4~ds1-3"},
		{"the archive has none", inventory.SourceAPT, inventory.ContainerdManaged, 5, "1.5.9~ds1-6", "source apt has no newer one"},
		{"left to others", inventory.SourceAPT, inventory.ContainerdExisting, 5, "2.1.4~ds1-3", "want 1.6"},
		{"preinstalled", inventory.SourcePreinstalled, inventory.ContainerdManaged, 5, "2.1.4~ds1-3", "want 1.6"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inv := newInventory(tt.source, "1.37", "")
			inv.Cluster.Containerd.Mode = tt.mode
			m := hosttest.NewFake("m")
			m.OnOutput("apt-cache policy containerd", "containerd:\n  Installed: 1.7.24~ds1-6\n  Candidate: "+tt.candidate+"\n")
			s := &packageSource{inv: inv, hosts: map[string]host.Host{"m": m}}
			in := steps.Input{Containerd: map[string]semver.Version{"m": {Major: 1, Minor: tt.installed, Patch: 24}}}
			got, err := s.runtimeUpgrades(t.Context(), &in, 38)
			if err != nil {
				if tt.want == "" || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("refused with %v, want %q", err, tt.want)
				}
				return
			}
			want := map[string]string{}
			if tt.want != "" {
				want["m"] = tt.want
			}
			if !maps.Equal(got, want) || (in.Containerd["m"].Major == 2) != (tt.want != "") {
				t.Errorf("renewed %v, want %v; then %v", got, want, in.Containerd)
			}
		})
	}
}

func TestUpgradeMergesPackageVersionFindings(t *testing.T) {
	other := preflight.Finding{ID: check.SwapOn, Hosts: []string{"a"}}
	if got := upgradeFindings([]preflight.Finding{other}); len(got) != 1 {
		t.Errorf("got %+v", got)
	}
	got := upgradeFindings([]preflight.Finding{{ID: check.PackageVersion, Hosts: []string{"a", "b"}}, other,
		{ID: check.PackageVersion, Hosts: []string{"b"}}})
	if len(got) != 2 || got[0].ID != check.SwapOn || !strings.HasSuffix(got[1].Text, ": a, b") ||
		!strings.Contains(got[1].Fix, "packages or bundle") {
		t.Errorf("got %+v", got)
	}
}

// upgraded has the API answer that some nodes run the new version.
func (s *site) upgraded(was, is string, nodes ...string) {
	version := func(name string) string {
		if slices.Contains(nodes, name) {
			return is
		}
		return was
	}
	kubelets, servers := "", ""
	for _, h := range s.inv.Hosts {
		kubelets += h.Name + " v" + version(h.Name) + "\n"
		if h.Is(inventory.ControlPlane) {
			servers += h.Name + " registry.k8s.io/kube-apiserver:v" + version(h.Name) + "\n"
		}
	}
	for _, name := range []string{"m2", "m3"} { // the API server of m1 is down
		s.fakes[name].OnOutput("*kubectl* get nodes *", kubelets)
		s.fakes[name].OnOutput("*kubectl* get pods -l component=kube-apiserver *", servers)
	}
}

func TestUpgradeIsRefusedBeforeAnythingIsTouched(t *testing.T) {
	s := newSite(t, "1.35")
	d := s.decide()
	text, err := d.Encode()
	if err != nil {
		t.Fatal(err)
	}
	s.write(kube.DecisionsFile, string(text), "m2")
	for _, tt := range []struct {
		name, wanted string
		redecide     bool
		nodes        []string // that were upgraded
		want         []string // nothing: it is not refused
	}{
		{"upgrade", "1.36", false, nil, []string{"the cluster has Kubernetes 1.35.2, and the inventory wants 1.36", "hint: kubeinit upgrade"}},
		{"patch", "1.35.4", false, nil, []string{"wants 1.35.4", "hint: kubeinit upgrade"}},
		{"skipped", "1.37", false, nil, []string{"cannot skip a minor version", "1.36"}},
		{"older", "1.34", true, nil, []string{"which is older"}},
		{"too early", "1.36", true, []string{"m1", "m2", "m3"}, []string{"n1 is not upgraded yet"}},
		{"not told", "1.36", false, []string{"m1", "m2", "m3", "n1"}, []string{"the upgrade is not recorded yet"}},
		{"told", "1.36", true, []string{"m1", "m2", "m3", "n1"}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s.upgraded("1.35.2", "1.36.1", tt.nodes...)
			inv := *s.inv
			inv.Cluster.Version = tt.wanted
			before := s.fakes["n1"].Calls()
			_, err := newBuild(t.Context(), &session{inv: &inv, hosts: s.hosts, warn: func(string) {}}, buildOptions{redecide: tt.redecide})
			var b strings.Builder
			cli.Print(&b, err)
			for _, want := range tt.want {
				if !strings.Contains(b.String(), want) {
					t.Errorf("no %q in\n%s", want, b.String())
				}
			}
			if code := cli.ExitCode(err); tt.want != nil && code != cli.ExitFaults {
				t.Errorf("exit code %d: %v", code, err)
			}
			touched := !slices.Equal(before, s.fakes["n1"].Calls())
			if touched != (tt.want == nil) {
				t.Errorf("n1 was touched: %v; %v", touched, err)
			}
		})
	}
}

func TestUpgradeThatKubernetesRefusesTouchesNothing(t *testing.T) {
	s := newSite(t, "1.37")
	s.upgraded("1.35.2", "")
	before := s.fakes["n1"].Calls()
	_, err := newBuild(t.Context(), &session{inv: s.inv, hosts: s.hosts, warn: func(string) {}}, buildOptions{upgrade: &upgrade.Options{}})
	var b strings.Builder
	cli.Print(&b, err)
	if cli.ExitCode(err) != cli.ExitFaults || !strings.Contains(b.String(), "cannot skip a minor version") || !strings.Contains(b.String(), `hint: version: "1.36" in the inventory, then kubeinit upgrade`) {
		t.Errorf("says\n%s", b.String())
	}
	if !slices.Equal(before, s.fakes["n1"].Calls()) {
		t.Error("n1 was touched")
	}
}

func TestVersionsAreReadFromTagsAndKubelets(t *testing.T) {
	got := versionsIn("m1 registry.k8s.io/kube-apiserver:v1.36.1\nm2 reg.lan:5000/k/kube-apiserver:v1.36.0-rc.1@sha256:00\nn1 v1.35.2+k3s1\n" +
		"n2 reg.lan:5000/kube-apiserver@sha256:00\nn3 latest\nn4\n v1.2.3\nn5 v1.35.2;reboot\n\x1b v1\n")
	if diff := cmp.Diff(map[string]string{"m1": "1.36.1", "m2": "1.36.0-rc.1", "n1": "1.35.2"}, got); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

func TestCopiesOfEtcdStayIfTheUpgradeHasNoBackup(t *testing.T) {
	on := newSite(t, "1.36")
	for _, f := range on.fakes {
		f.On("sh -c * kubeinit-copies *", func(context.Context, hosttest.Call) hosttest.Result {
			t.Error("the copies are deleted")
			return hosttest.Result{}
		})
	}
	s, _ := on.session(Consent{})
	s.finishUpgrade(t.Context(), "v1.36.1", true) // the fake hosts cannot save a backup
}

// A restore refuses the backup from before the upgrade, so status must not go on naming that one.
func TestStatusNamesTheBackupOfAnUpgrade(t *testing.T) {
	on := newSite(t, "1.36")
	s, out := on.session(Consent{})
	ca := kubetest.NewCA(t).PEM()
	for _, file := range append([]string{kube.AdminConf, kube.DecisionsFile, etcd.Database}, backup.PKI...) {
		on.write(file, string(ca), "m1")
	}
	snapshot := kubetest.Snapshot(ca, "1.36.1", "minions/n1")
	m1 := on.fakes["m1"]
	m1.OnOutput("kubectl * get --raw /readyz", "ok")
	m1.On("kubectl * snapshot save *", func(ctx context.Context, c hosttest.Call) hosttest.Result {
		return hosttest.Result{Err: c.Host.WriteFile(ctx, c.Args[len(c.Args)-1], snapshot, 0o600)}
	})
	m1.OnOutput("dd *", string(snapshot))
	s.finishUpgrade(t.Context(), "v1.36.1", false)
	if s.currentBackup(t.Context()) == nil {
		t.Errorf("status finds no backup after\n%s", out)
	}
}
