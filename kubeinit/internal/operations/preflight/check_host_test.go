package preflight

import (
	"net/netip"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
)

func cleanCluster() *scenario {
	inv := preflighttest.Inventory()
	return &scenario{inv, cleanReport(inv)}
}

func (x *scenario) finds(id string) bool {
	return slices.ContainsFunc(x.summaries(), func(s string) bool { return strings.HasPrefix(s, id+":") })
}

func TestLANOfANewHostIsComparedWithThePods(t *testing.T) {
	x := cleanCluster()
	x.facts("master01").Ours = true // the cluster runs, and node04 is new
	f := x.facts("node04")
	f.Routes = append(f.Routes, facts.Route{Prefix: netip.MustParsePrefix("10.128.0.0/20"), Device: "eth1", Protocol: "kernel"})
	if !x.finds("range-overlap") {
		t.Errorf("a LAN inside podSupernet: %q", x.summaries())
	}
}

// The pod network runs nft and the plug-ins bridge, host-local and portmap; every step of
// the API runs kubectl.
func TestProgramsThatKubeinitRunsAreRequired(t *testing.T) {
	for _, what := range []string{"nft", "kubectl"} {
		x := cleanCluster()
		text := strings.NewReplacer("nftrun\tyes\n", "", "version\t"+what, "version\tother").Replace(preflighttest.CleanFacts(x.inv.Host("node01")))
		x.r.Host("node01").Facts, _ = facts.Parse(text)
		if !x.finds("package-missing") {
			t.Errorf("node01 has no %s, and check says %q", what, x.summaries())
		}
	}
}

func TestFixNamesAPackageVersionThatExists(t *testing.T) {
	x := cleanCluster()
	x.inv.Cluster.Version = "1.37.3"
	for _, f := range Findings(x.r, x.inv) {
		if _, rest, ok := strings.Cut(f.Fix, "kubelet="); ok {
			if fits, _ := path.Match(strings.Fields(rest)[0], "1.37.3-1.1"); !fits {
				t.Errorf("%s: no package has such a version", f.Fix)
			}
		}
	}
}

func TestRockyLinuxIsNotTakenForDebian(t *testing.T) {
	x := cleanCluster()
	f := x.facts("node01")
	f.OS, f.CgroupVersion, f.BootFile = "Rocky Linux 9.6 (Blue Onyx)", 1, grubFile
	delete(f.Versions, "runc")
	for _, s := range x.summaries() {
		if strings.Contains(s, "apt-get") || strings.Contains(s, "update-grub") {
			t.Error(s)
		}
	}
	x = cleanCluster()
	x.inv.Cluster.Source, x.facts("node01").OS = inventory.SourceAPT, f.OS
	if len(x.summaries()) == 0 {
		t.Error("nothing is said against source: apt")
	}
}

// withFacts gives a host more lines of the script.
func (x *scenario) withFacts(name string, lines ...string) {
	text := strings.Replace(preflighttest.CleanFacts(x.inv.Host(name)), "nftrun\t", strings.Join(lines, "\n")+"\nnftrun\t", 1)
	x.r.Host(name).Facts, _ = facts.Parse(text)
}

// ufw makes this chain. nft refuses IPv4 rules in it: "conflicting protocols specified".
func TestIPv6ChainDoesNotAffectAnIPv4Cluster(t *testing.T) {
	x := cleanCluster()
	x.withFacts("node01", "nft\ttable ip6 filter {", "nft\tchain FORWARD {", "nft\ttype filter hook forward priority filter; policy drop;")
	for _, s := range x.summaries() {
		t.Error(s)
	}
}

// kubeadm warns of a kernel's version and goes on, and nodes have the inventory's names.
func TestHostsThatKubeadmAcceptsAreNotRefused(t *testing.T) {
	x := cleanCluster()
	x.inv.Cluster.KubeProxy.Mode = inventory.KubeProxyIPTables
	x.facts("node01").Kernel = "4.18.0-553.el8_10.x86_64"
	x.facts("node02").Hostname, x.facts("node03").Hostname = "ubuntu", "ubuntu"
	for _, f := range Findings(x.r, x.inv) {
		if f.Severity == SeverityError {
			t.Error(f.Text)
		}
	}
}

func TestRoutesInsideThePodRangeAreCheckedByTheirOrigin(t *testing.T) {
	pods, router := netip.MustParsePrefix("10.128.0.0/20"), netip.MustParseAddr("192.168.30.1")
	for _, tt := range []struct {
		name    string
		cni     string
		joined  bool
		route   facts.Route
		overlap bool
	}{
		{"cloud network", inventory.CNIRoutes, true, facts.Route{Prefix: pods, Via: router, Device: "eth0", Protocol: "dhcp"}, true},
		{"on-link route of the uplink", inventory.CNINone, true, facts.Route{Prefix: pods, Device: "eth0"}, true},
		{"Docker network", inventory.CNIRoutes, true, facts.Route{Prefix: pods, Device: "docker0", Protocol: "kernel"}, true},
		{"static route of a new host", inventory.CNIRoutes, false, facts.Route{Prefix: pods, Via: router, Device: "eth0", Protocol: "static"}, true},
		{"pod bridge", inventory.CNIRoutes, true, facts.Route{Prefix: pods, Device: "pmpods0", Protocol: "kernel"}, false},
		{"pod network", inventory.CNIRoutes, true, facts.Route{Prefix: pods, Via: router, Device: "eth0", Protocol: "110"}, false},
		{"meshd", inventory.CNIRoutes, false, facts.Route{Prefix: pods, Device: "mesh0", Protocol: "109"}, false},
		{"Cilium", inventory.CNINone, true, facts.Route{Prefix: pods, Device: "cilium_host", Protocol: "kernel"}, false},
		{"Calico", inventory.CNINone, true, facts.Route{Prefix: pods, Via: router, Device: "eth0", Protocol: "bird"}, false},
	} {
		x := cleanCluster()
		f := x.facts("node04")
		x.inv.Cluster.CNI.Mode, x.facts("master01").Ours, f.Ours, f.Routes = tt.cni, true, tt.joined, append(f.Routes, tt.route)
		if x.finds("range-overlap") != tt.overlap {
			t.Errorf("%s: %q", tt.name, x.summaries())
		}
	}
}

func TestPodsOfAnotherClusterOnTheGatewayOverlap(t *testing.T) {
	for _, own := range []bool{false, true} {
		x := cleanCluster()
		f := x.facts("gw20")
		f.Ours, f.RouteSets = true, []string{"kubeinit-staging"}
		if own { // all nodes of this cluster are lost
			f.RouteSets = []string{"kubeinit-" + x.inv.Cluster.Name}
		}
		f.Mesh.Announced = append(slices.Clip(f.Mesh.Announced), netip.MustParsePrefix("10.128.64.0/18"))
		f.Routes = append(f.Routes, facts.Route{Prefix: netip.MustParsePrefix("10.128.64.0/24"), Via: netip.MustParseAddr("192.168.20.77"), Device: "eth1", Protocol: meshProtocol})
		if x.finds("range-overlap") == own {
			t.Errorf("route sets %q: check says %q", f.RouteSets, x.summaries())
		}
	}
}

func TestFixForAMissingModuleOnRHEL10(t *testing.T) {
	x := cleanCluster()
	f := x.facts("node01")
	f.OS, f.Modules["br_netfilter"] = "Rocky Linux 10.1 (Red Quartz)", "missing"
	if said := strings.Join(x.summaries(), "\n"); !strings.Contains(said, "kernel-modules-extra") {
		t.Errorf("the fix is the command that has just failed: %s", said)
	}
}

func TestCheckJudgesWhatTheNextStartBrings(t *testing.T) {
	for lines, want := range map[string]string{
		"swapboot\t/swap.img":                            "swap-at-boot",
		"unit\tdphys-swapfile inactive enabled":          "swap-at-boot",
		"cri\tdisabled":                                  "containerd-config",
		"containerderror\tinvalid plugin URI":            "containerd-config",
		"cnibin\t/usr/lib/cni":                           "containerd-config",
		"cniconf\t/var/lib/rancher/net.d":                "containerd-config",
		"cnibin\t/usr/lib/cni\ncniplugins\tfound":        "",
		"cnibin\t/opt/cni/bin\ncniconf\t/etc/cni/net.d/": "",
	} {
		x := cleanCluster()
		x.inv.Host("node01").Containerd = "existing"
		x.withFacts("node01", lines)
		x.withOldKernel("node01")
		if got := x.summaries(); want == "" && len(got) > 0 || want != "" && !x.finds(want) {
			t.Errorf("%q: got %q, want %q", lines, got, want)
		}
	}
}
