package preflight

import (
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/needs"
)

// requirements is what this release of Kubernetes asks of the host.
func (k *hostChecker) requirements() []needs.Need {
	return needs.Of(k.inv.MinorVersion(), k.inv.Cluster.KubeProxy.Mode != inventory.KubeProxyIPTables)
}

func (k *hostChecker) kernel() {
	if len(k.f.Swap) > 0 {
		k.addf("swap-on", SeverityError, disableSwap(k.f), "has swap on %s, and kubelet does not start with swap", list(k.f.Swap))
	} else if sources, fix := swapAtBoot(k.f); len(sources) > 0 {
		k.addf("swap-at-boot", SeverityWarning, fix, "turns swap on at the next boot (%s), and kubelet does not start with swap", list(sources))
	}
	switch {
	case k.f.CgroupVersion == 2:
	case k.inv.Cluster.AllowCgroupV1:
		k.addf("cgroup-v1", SeverityNote, "findmnt /sys/fs/cgroup   # cgroup2 is what Kubernetes needs",
			"has cgroup v1, which allowCgroupV1 accepts")
	default:
		k.addf("cgroup-v1", SeverityError, bootWith(k.f, "systemd.unified_cgroup_hierarchy=1")+"   # or set allowCgroupV1: true in the inventory",
			"has cgroup v1, which Kubernetes has deprecated")
	}
	all := k.requirements()
	for _, c := range needs.Names(all, needs.Controller) {
		if !slices.Contains(k.f.Controllers, c) {
			k.addf("cgroup-controller-missing", SeverityError, withController(k.f, c), "has no cgroup controller %s", c)
		}
	}
	for _, m := range needs.Names(all, needs.Module) {
		if s := k.f.Modules[m]; s != "present" && s != "loadable" {
			k.addf("module-missing", SeverityError, withModule(k.f, m), "has a kernel without the module %s", m)
		}
	}
	for _, n := range slices.Backward(all) { // the latest version says what to install
		if n.Kind != needs.Kernel || !needs.Older(k.f.Kernel, n.Least) {
			continue
		}
		fix := "install a kernel of " + n.Least + " or later, and boot it"
		if n.NFTables {
			fix += "   # or set kubeProxy: {mode: iptables} in the inventory"
		}
		k.addf("kernel-old", severityOf(n), fix, "has Linux %s, and %s: want %s or later", k.f.Kernel, n.Why, n.Least)
		return
	}
}

func severityOf(n needs.Need) Severity {
	if n.Advice {
		return SeverityWarning
	}
	return SeverityError
}

// orSource is the alternative to installing a program by hand.
const orSource = "   # or set source: packages or bundle in the inventory"

// packages checks the programs that kubeinit will not install itself.
func (k *hostChecker) packages() {
	c := &k.inv.Cluster
	preinstalled := c.Source == inventory.SourcePreinstalled || c.Source == ""
	if c.Source == inventory.SourceAPT && k.f.RPM() {
		k.addf("package-source", SeverityError, "cat /etc/os-release   # then set source: packages in the inventory", "runs %s, which has no apt", k.f.OS)
	}
	for _, n := range k.requirements() {
		v, there := k.f.Versions[n.Name]
		runtime := n.Name == "containerd" || n.Name == "runc"
		switch {
		case n.Kind != needs.Program || runtime && !preinstalled && k.inv.ContainerdMode(k.h) != inventory.ContainerdExisting:
		case n.Least == "" && !there && (preinstalled || !runtime):
			fix := k.f.InstallCommand(n.Package)
			if runtime {
				fix += orSource
			}
			k.addf("package-missing", SeverityError, fix, "has no %s: %s", n.Name, n.Why)
		case n.Least != "" && there && needs.Older(v, n.Least):
			k.addf(n.Name+"-old", severityOf(n), "install "+n.Name+" "+n.Least+" or later, following its documentation", "has %s %s, and %s", n.Name, v, n.Why)
		}
	}
	if c.CNI.Mode == inventory.CNIRoutes {
		k.podNetworkPrograms(preinstalled)
	}
	if !preinstalled {
		return
	}
	for _, p := range []string{"kubelet", "kubeadm", "kubectl"} {
		v, there := k.f.Versions[p]
		switch {
		case !there:
			k.addf("package-missing", SeverityError, k.f.InstallVersionCommand(p, c.Version)+orSource, "has no %s", p)
		case !k.wants(v) && p != "kubectl": // which works with a version skew
			k.addf("package-version", SeverityError, k.f.InstallVersionCommand(p, c.Version)+"   # or correct version: in the inventory",
				"has %s %s, and the inventory says %s", p, v, c.Version)
		}
	}
}

// podNetworkPrograms finds what kubeinit's pod network runs and the source does not install.
// The kubelet's package depends on the plug-ins; a bundle is compared with the hosts elsewhere.
func (k *hostChecker) podNetworkPrograms(preinstalled bool) {
	if _, there := k.f.Versions["nft"]; !there && preinstalled {
		k.addf("package-missing", SeverityError, k.f.InstallCommand("nftables"), "has no nft: the pod network loads its rules with it")
	}
	_, kubelet := k.f.Versions["kubelet"]
	if len(k.f.MissingPlugins) > 0 && (preinstalled || kubelet && k.inv.Cluster.Source.Packaged()) {
		k.addf("package-missing", SeverityError, k.f.InstallPlugins(), "has no %s in /opt/cni/bin: pods get their network from these CNI plug-ins", list(k.f.MissingPlugins))
	}
}

// wants says whether a version is the one of the inventory.
func (k *hostChecker) wants(v string) bool {
	want := k.inv.Cluster.Version
	return v == want || strings.HasPrefix(v, want+".") || strings.HasPrefix(v, want+"-") || strings.HasPrefix(v, want+"+")
}
