package preflight

import (
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/needs"
)

// requirements returns what the inventory's Kubernetes version and kube-proxy mode require of a host. Each need names a
// kernel version, a module, a cgroup controller or a program. Need.Least, if set, is the oldest version that works.
func (k *hostChecker) requirements() []needs.Need {
	usesNFTables := k.inv.Cluster.KubeProxy.Mode != inventory.KubeProxyIPTables
	return needs.Of(k.inv.MinorVersion(), usesNFTables)
}

// noSwapKernel is the first Linux with the tmpfs option noswap, with which the kubelet keeps the Secrets of pods off the disk.
const noSwapKernel = "6.4"

// checkSwap reports swap on a kernel that could write Secrets to it. The kubelet itself runs with swap.
func (k *hostChecker) checkSwap() {
	if !needs.Older(k.facts.Kernel, noSwapKernel) {
		return
	}
	const why = "Linux before " + noSwapKernel + " can write the Secrets of pods there"
	if len(k.facts.Swap) > 0 {
		k.addf(check.SwapOn, SeverityError, disableSwap(k.facts), "has swap on %s, and %s", list(k.facts.Swap), why)
	} else if sources, fix := swapAtBoot(k.facts); len(sources) > 0 {
		k.addf(check.SwapAtBoot, SeverityWarning, fix, "turns swap on at the next boot (%s), and %s", list(sources), why)
	}
}

// checkKernel checks swap, the cgroup version and controllers, the kernel modules and the kernel's version.
func (k *hostChecker) checkKernel() {
	k.checkSwap()
	switch {
	case k.facts.CgroupVersion == 2: // as Kubernetes wants
	case k.inv.Cluster.AllowCgroupV1:
		k.addf(check.CgroupV1, SeverityNote, "findmnt /sys/fs/cgroup   # cgroup2 is what Kubernetes needs",
			"has cgroup v1, which allowCgroupV1 accepts")
	default:
		k.addf(check.CgroupV1, SeverityError,
			bootWith(k.facts, "systemd.unified_cgroup_hierarchy=1")+"   # or set allowCgroupV1: true in the inventory",
			"has cgroup v1, which Kubernetes has deprecated")
	}
	all := k.requirements()
	for _, c := range needs.Names(all, needs.Controller) {
		if !slices.Contains(k.facts.Controllers, c) {
			k.addf(check.CgroupControllerMissing, SeverityError, withController(k.facts, c), "has no cgroup controller %s", c)
		}
	}
	for _, m := range needs.Names(all, needs.Module) {
		if !k.facts.HasModule(m) {
			k.addf(check.ModuleMissing, SeverityError, withModule(k.facts, m), "has a kernel without the module %s", m)
		}
	}
	if k.inv.Cluster.NetworkPolicy && !k.facts.HasModule(needs.PolicyModule) {
		k.addf(check.ModuleMissing, SeverityError, withModule(k.facts, needs.PolicyModule)+"   # or delete networkPolicy from the inventory",
			"has a kernel without the module %s, which the enforcement of NetworkPolicies needs", needs.PolicyModule)
	}
	// Only the highest version that the kernel lacks is reported, because that is the version to install.
	for _, n := range slices.Backward(all) {
		if n.Kind != needs.Kernel || !needs.Older(k.facts.Kernel, n.Least) {
			continue
		}
		fix := "install a kernel of " + n.Least + " or later, and boot it"
		if n.NFTables {
			fix += "   # or set kubeProxy: {mode: iptables} in the inventory"
		}
		k.addf(check.KernelOld, severityOf(n), fix, "has Linux %s, and %s: want %s or later", k.facts.Kernel, n.Why, n.Least)
		return
	}
}

// severityOf returns the severity of an unmet need. Kubernetes still runs if the need is only advice.
func severityOf(n needs.Need) Severity {
	if n.Advice {
		return SeverityWarning
	}
	return SeverityError
}

// orSource is the alternative to installing a program by hand.
const orSource = "   # or set source: packages or bundle in the inventory"

// checkPrograms reports missing and outdated programs, unless kubeinit will install them itself:
//
//   - kubeinit installs kubelet, kubeadm and kubectl, unless the source is preinstalled.
//   - kubeinit installs the runtime, containerd and runc, unless the source is preinstalled or the host keeps its existing
//     containerd.
//   - The host must already have every other program that Kubernetes needs.
func (k *hostChecker) checkPrograms() {
	c := &k.inv.Cluster
	preinstalled := c.Source == inventory.SourcePreinstalled || c.Source == ""
	if c.Source == inventory.SourceAPT && k.facts.RPM() {
		k.addf(check.PackageSource, SeverityError, "cat /etc/os-release   # then set source: packages in the inventory",
			"runs %s, which has no apt", k.facts.OS)
	}
	for _, n := range k.requirements() {
		if n.Kind != needs.Program {
			continue
		}
		isRuntime := n.Name == "containerd" || n.Name == "runc"
		if isRuntime && !preinstalled && k.inv.ContainerdMode(k.host) != inventory.ContainerdExisting && !n.Advice {
			continue // kubeinit installs the runtime, but does not replace one that works
		}
		v, installed := k.facts.Versions[n.Name]
		// A need without a version asks that the program is installed. A need with a version applies only to an installed program.
		anyVersion := n.Least == ""
		switch {
		case anyVersion && !installed && (preinstalled || !isRuntime):
			fix := k.facts.InstallCommand(n.Package)
			if isRuntime {
				fix += orSource
			}
			k.addf(check.PackageMissing, SeverityError, fix, "has no %s: %s", n.Name, n.Why)
		case !anyVersion && installed && needs.Older(v, n.Least): // only containerd has a need with a version
			k.addf(check.ContainerdOld, severityOf(n), "install "+n.Name+" "+n.Least+" or later, following its documentation",
				"has %s %s, and %s", n.Name, v, n.Why)
		}
	}
	if c.CNI.Mode == inventory.CNIRoutes {
		k.checkPodNetworkPrograms(preinstalled)
	}
	if !preinstalled {
		return
	}
	for _, p := range []string{"kubelet", "kubeadm", "kubectl"} {
		v, installed := k.facts.Versions[p]
		switch {
		case !installed:
			k.addf(check.PackageMissing, SeverityError, k.facts.InstallVersionCommand(p, c.Version)+orSource, "has no %s", p)
		case !k.isWantedVersion(v) && p != "kubectl": // kubectl tolerates a version skew
			k.addf(check.PackageVersion, SeverityError, k.facts.InstallVersionCommand(p, c.Version)+"   # or correct version: in the inventory",
				"has %s %s, and the inventory says %s", p, v, c.Version)
		}
	}
}

// checkPodNetworkPrograms reports the programs that kubeinit's pod network needs, and that the source will not install.
// Package cluster compares a bundle with the hosts.
func (k *hostChecker) checkPodNetworkPrograms(preinstalled bool) {
	if _, installed := k.facts.Versions["nft"]; !installed && preinstalled {
		k.addf(check.PackageMissing, SeverityError, k.facts.InstallCommand("nftables"), "has no nft: the pod network loads its rules with it")
	}
	// The kubelet's package depends on the plug-ins, so a package manager installs them only together with the kubelet.
	_, hasKubelet := k.facts.Versions["kubelet"]
	staysMissing := preinstalled || (hasKubelet && k.inv.Cluster.Source.Packaged())
	if len(k.facts.MissingPlugins) > 0 && staysMissing {
		k.addf(check.PackageMissing, SeverityError, k.facts.InstallPlugins(),
			"has no %s in /opt/cni/bin: pods get their network from these CNI plug-ins", list(k.facts.MissingPlugins))
	}
}

// isWantedVersion reports whether v matches the inventory's version, which may lack the patch number or a suffix.
func (k *hostChecker) isWantedVersion(v string) bool {
	want := k.inv.Cluster.Version
	return v == want || strings.HasPrefix(v, want+".") || strings.HasPrefix(v, want+"-") || strings.HasPrefix(v, want+"+")
}
