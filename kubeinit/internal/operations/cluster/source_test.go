package cluster

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// newInventory is one control plane with programs from somewhere.
func newInventory(source inventory.Source, version, file string) *inventory.Inventory {
	return &inventory.Inventory{
		Cluster: inventory.Cluster{Source: source, Version: version, Bundle: file, Containerd: inventory.Containerd{Mode: inventory.ContainerdManaged}},
		Hosts:   []inventory.Host{{Name: "m", Roles: []inventory.Role{inventory.ControlPlane}}},
	}
}

// newFile makes a bundle for amd64 of 1.34.4 with more programs and packages.
func newFile(t *testing.T, containerd string, debs ...string) string {
	t.Helper()
	names := []string{"kubeadm", "kubelet", "kubectl"}
	if containerd != "" {
		names = append(names, "containerd", "containerd-shim-runc-v2", "ctr", "runc")
	}
	var sources []bundle.Source
	for kind, names := range map[bundle.Kind][]string{bundle.Binary: names, bundle.Deb: debs} {
		for _, name := range names {
			sources = append(sources, bundle.Source{Kind: kind, Name: name, Open: func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader("x")), nil }})
		}
	}
	f, err := os.Create(filepath.Join(t.TempDir(), "a.bundle"))
	if err != nil {
		t.Fatal(err)
	}
	_, err = bundle.Write(f, bundle.Manifest{Kubernetes: "v1.34.4", Arch: "amd64", Containerd: containerd}, sources)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	return f.Name()
}

func reportWith(arch string, versions map[string]string) *preflight.Report {
	return &preflight.Report{Hosts: []preflight.HostReport{{Name: "m", Facts: &facts.Facts{Arch: arch, Versions: versions}}}}
}

func TestBundleMustMatchTheInventory(t *testing.T) {
	good := newFile(t, "")
	damaged := filepath.Join(t.TempDir(), "damaged.bundle")
	data, err := os.ReadFile(good)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(damaged, data[:len(data)-1], 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ version, file, want string }{
		{"1.34", good, ""},
		{"1.34.4", good, ""},
		{"1.35", good, "bundle " + good + " has Kubernetes 1.34.4, and cluster.version is 1.35"},
		{"1.34.40", good, "cluster.version is 1.34.40"},
		{"1.3", good, "cluster.version is 1.3"},
		{"1.34", damaged, "damaged.bundle: the bundle is truncated"},
		{"1.34", "/nowhere/a.bundle", "open /nowhere/a.bundle"},
	} {
		_, err := newPackageSource(newInventory(inventory.SourceBundle, tt.version, tt.file), nil)
		switch {
		case (err == nil) != (tt.want == ""), err != nil && !strings.Contains(err.Error(), tt.want):
			t.Errorf("version %s, %s: got %v, want %q", tt.version, tt.file, err, tt.want)
		case err != nil:
			f := bundleFindings(newInventory(inventory.SourceBundle, tt.version, tt.file), reportWith("", nil))
			if len(f) != 1 || !strings.Contains(f[0].Text, tt.want) || f[0].Fix == "" {
				t.Errorf("version %s, %s: check finds %+v", tt.version, tt.file, f)
			}
		}
		switch {
		case err != nil && (cli.ExitCode(err) != cli.ExitFaults || !strings.Contains(err.Error(), "cluster.bundle of the inventory")):
			t.Errorf("version %s, %s: %v has exit code %d", tt.version, tt.file, err, cli.ExitCode(err))
		}
	}
}

func TestHostsLackOnlyWhatTheBundleDoesNotBring(t *testing.T) {
	all := map[string]string{"containerd": "1.6.20", "runc": "1.1.5"}
	for _, tt := range []struct {
		name, arch, file string
		versions         map[string]string
		existing         bool
		want             []string
	}{
		{"everything is there", "x86_64", newFile(t, ""), all, false, nil},
		{"nothing is there", "x86_64", newFile(t, ""), nil, false, []string{"m has no containerd", "m has no runc"}},
		{"all is brought", "x86_64", newFile(t, "2.3.7"), nil, false, nil},
		{"containerd as a package", "x86_64", newFile(t, "", "containerd_1.6_amd64.deb", "runc_1_amd64.deb"), nil, false, nil},
		{"containerd is others' matter", "x86_64", newFile(t, "2.3.7"), nil, true, []string{"m has no containerd", "m has no runc"}},
		{"another machine", "aarch64", newFile(t, "2.3.7"), nil, false, []string{"m has CPU architecture aarch64, but bundle "}},
	} {
		inv := newInventory(inventory.SourceBundle, "1.34", tt.file)
		if tt.existing {
			inv.Cluster.Containerd.Mode = inventory.ContainerdExisting
		}
		s, err := newPackageSource(inv, nil)
		if err != nil {
			t.Fatal(err)
		}
		got := s.findings(reportWith(tt.arch, tt.versions))
		if len(got) != len(tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, got, tt.want)
			continue
		}
		for i, f := range got {
			if !strings.HasPrefix(f.Text, tt.want[i]) || f.Fix == "" || f.ID.String() == "" {
				t.Errorf("%s: %+v, want %q", tt.name, f, tt.want[i])
			}
		}
		if again := bundleFindings(inv, reportWith(tt.arch, tt.versions)); len(again) != len(got) {
			t.Errorf("%s: check finds %v", tt.name, again)
		}
	}
}

func TestRuntimeOfANodeIsTheOneItWillHave(t *testing.T) {
	const policy = "containerd:\n  Installed: (none)\n  Candidate: %s\n  Version table:\n     1.6.20~ds1-1+deb12u2 500\n"
	for _, tt := range []struct {
		name      string
		source    inventory.Source
		file      string
		installed string
		candidate string
		want      string // version and whether there is none yet, or an error
	}{
		{"installed", inventory.SourcePreinstalled, "", "1.6.20~ds1", "", "1.6.20 false"},
		{"missing", inventory.SourcePreinstalled, "", "", "", "m: has no containerd"},
		{"brought", inventory.SourceBundle, newFile(t, "2.3.7"), "", "", "2.3.7 true"},
		{"package", inventory.SourceBundle, newFile(t, "", "containerd_1%3a1.7.24-1_amd64.deb"), "", "", "1.7.24 true"},
		{"installed beside a bundle", inventory.SourceBundle, newFile(t, "2.3.7"), "1.7.2", "", "1.7.2 false"},
		{"candidate", inventory.SourceAPT, "", "", "1.6.20~ds1-1+deb12u2", "1.6.20 true"},
		{"candidate with an epoch", inventory.SourceAPT, "", "", "1:2.0.1-1", "2.0.1 true"},
		{"no candidate", inventory.SourceAPT, "", "", "(none)", "no configured apt repository offers it"},
	} {
		h := hosttest.NewFake("m")
		h.OnOutput("apt-cache policy containerd", fmt.Sprintf(policy, tt.candidate))
		h.OnOutput("apt-cache madison containerd", "")
		h.OnOutput("sh -c *", "")
		s, err := newPackageSource(newInventory(tt.source, "1.34", tt.file), map[string]host.Host{"m": h})
		if err != nil {
			t.Fatal(err)
		}
		versions := map[string]string{}
		if tt.installed != "" {
			versions["containerd"] = tt.installed
		}
		var in steps.Input
		got := ""
		if err := s.fillInput(t.Context(), reportWith("x86_64", versions), &in); err != nil {
			got = err.Error()
		} else {
			got = fmt.Sprint(in.Containerd["m"], " ", in.NoContainerd["m"])
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%s: %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestVersionThatTheSourceOffers(t *testing.T) {
	const list = "   kubeadm | 1.34.9-1.1 | https://a b/ Packages\n   kubeadm | 1.34.10-1.1 | https://a b/ Packages\n   kubeadm | 1.35.12-1.1 | https://a b/ Packages\nrubbish\n"
	for _, tt := range []struct {
		name, version, list string
		source              inventory.Source
		earlier             *plan.Decisions
		want                string
	}{
		{"bundle", "1.34", "", inventory.SourceBundle, nil, "1.34.4"},
		{"newest patch", "1.34", list, inventory.SourceAPT, nil, "1.34.10"},
		{"no repository", "1.36", list, inventory.SourceAPT, nil, "no configured repository has packages of Kubernetes 1.36"},
		{"patch is named", "1.34.2", "", inventory.SourceAPT, nil, ""},
		{"decided before", "1.34", list, inventory.SourceAPT, &plan.Decisions{}, ""},
		{"not our matter", "1.34", list, inventory.SourcePreinstalled, nil, ""},
	} {
		h := hosttest.NewFake("m")
		h.OnOutput("apt-cache madison kubeadm", tt.list)
		h.OnOutput("sh -c *", tt.list)
		s, err := newPackageSource(newInventory(tt.source, tt.version, newFile(t, "")), map[string]host.Host{"m": h})
		if err != nil {
			t.Fatal(err)
		}
		got, err := s.offered(t.Context(), tt.earlier)
		if err != nil {
			got = err.Error()
		}
		if got != tt.want && (err == nil || !strings.Contains(got, tt.want)) {
			t.Errorf("%s: %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestBundleWithDockersContainerdBringsARuntime(t *testing.T) {
	file := newFile(t, "", "containerd.io_2.1.5-1~debian.13~trixie_amd64.deb")
	for _, f := range bundleFindings(newInventory(inventory.SourceBundle, "1.34", file), reportWith("x86_64", map[string]string{})) {
		t.Error(f.Text)
	}
}

func TestPodNetworkProgramsMustBeOnTheHostOrInTheBundle(t *testing.T) {
	for want, debs := range map[int][]string{2: nil, 0: {"nftables_1.0.6-2_amd64.deb", "kubernetes-cni_1.7.1-1.1_amd64.deb"}} {
		inv := newInventory(inventory.SourceBundle, "1.34", newFile(t, "2.3.7", debs...))
		inv.Cluster.CNI.Mode = inventory.CNIRoutes
		r := reportWith("x86_64", nil)
		r.Hosts[0].Facts.MissingPlugins = []string{"bridge"}
		if got := bundleFindings(inv, r); len(got) != want {
			t.Errorf("with the packages %q: %+v", debs, got)
		}
	}
}

func TestUpgradeAsksEveryNodeForItsPackages(t *testing.T) {
	on := newSite(t, "1.35.1")
	on.inv.Cluster.Source = inventory.SourceAPT
	for name, h := range on.fakes {
		list := "kubelet | 1.35.1-1.1 | https://packages.example\n"
		if name == "n1" {
			list = "kubelet | 1.35.10-1.1 | https://packages.example\n"
		}
		h.OnOutput("*", list)
	}
	s, err := newPackageSource(on.inv, on.hosts)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.checkInstallable(t.Context(), "1.35.1", func(string) bool { return false }); err == nil || !strings.HasPrefix(err.Error(), "n1: no configured repository") {
		t.Errorf("got %v", err)
	}
	if err := s.checkInstallable(t.Context(), "1.35.1", func(node string) bool { return node == "n1" }); err != nil {
		t.Errorf("n1 is upgraded already: %v", err)
	}
}

func TestOnlyANodeThatInstallsNeedsTheRepository(t *testing.T) {
	const (
		keyFile    = "/etc/apt/keyrings/kubeinit-kubernetes.asc"
		sourceFile = "/etc/apt/sources.list.d/kubernetes.list"
	)
	down := httptest.NewServer(http.NotFoundHandler())
	defer down.Close()
	for _, tt := range []struct {
		name   string
		change func(files, versions map[string]string, in *steps.Input)
		needs  bool
	}{
		{"nothing to install", func(_, _ map[string]string, _ *steps.Input) {}, false},
		{"upgrade", func(_, _ map[string]string, in *steps.Input) { in.Decisions.Versions.Kubernetes = "1.34.5" }, true},
		{"no kubelet", func(_, versions map[string]string, _ *steps.Input) { delete(versions, "kubelet") }, true},
		{"no nft", func(_, versions map[string]string, _ *steps.Input) { delete(versions, "nft") }, true},
		{"no key", func(files, _ map[string]string, _ *steps.Input) { delete(files, keyFile) }, true},
		{"another mirror", func(files, _ map[string]string, _ *steps.Input) { files[sourceFile] = "deb https://old.example/ /" }, true},
		{"skipped node", func(files, _ map[string]string, in *steps.Input) { clear(files); in.Skipped["m"] = true }, false},
	} {
		files := map[string]string{
			keyFile: "key",
			sourceFile: "# written by kubeinit; changes are overwritten\n" +
				"deb [signed-by=" + keyFile + "] " + down.URL + "/core:/stable:/v1.34/deb/ /\n",
		}
		versions := map[string]string{"kubeadm": "1.34.4", "kubelet": "1.34.4", "kubectl": "1.34.4", "containerd": "1.7.24", "nft": "1.1.3"}
		in := steps.Input{Skipped: map[string]bool{}}
		in.Decisions.Versions.Kubernetes = "1.34.4"
		tt.change(files, versions, &in)
		h := hosttest.NewFake("m")
		for name, text := range files {
			if err := h.WriteFile(t.Context(), name, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		inv := newInventory(inventory.SourcePackages, "1.34", "")
		inv.Cluster.PackageRepository = down.URL
		s := &packageSource{inv: inv, hosts: map[string]host.Host{"m": h}, client: down.Client()}
		if err := s.fillInput(t.Context(), reportWith("x86_64", versions), &in); (err != nil) != tt.needs {
			t.Errorf("%s: %v", tt.name, err)
		}
	}
}

func TestOnlyANodeThatHasNotJoinedNeedsTheBundle(t *testing.T) {
	inv := newInventory(inventory.SourceBundle, "1.34", "/nowhere/a.bundle")
	for joined, want := range map[bool]preflight.Severity{false: preflight.SeverityError, true: preflight.SeverityWarning} {
		r := reportWith("x86_64", nil)
		r.Hosts[0].Facts.Member = joined
		if got := bundleFindings(inv, r); len(got) != 1 || got[0].Severity != want {
			t.Errorf("joined %t: %+v", joined, got)
		}
	}
}
