package plan

import (
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// versions decides the version of Kubernetes. The inventory's version may lack the patch, as in "1.37". The programs
// that are preinstalled, or that the source offers, then supply the patch. During an upgrade, CheckUpgrade checks the
// change of version. In any other run, an existing cluster keeps its version, and a change is refused.
func (d *decider) versions() {
	wanted := d.inv.Cluster.Version
	d.out.Versions.Kubernetes = wanted
	if d.inv.Cluster.Source == inventory.SourcePreinstalled {
		d.useInstalled(wanted)
	} else if d.observed.Offered != "" {
		d.useOffered(wanted)
	}
	if d.upgrade {
		if v := CheckUpgrade(d.inv, d.observed.Running, d.out.Versions.Kubernetes); v != nil {
			d.verdicts = append(d.verdicts, *v)
		}
		return
	}
	v := CheckSameVersion(d.inv, d.observed.Running, d.earlier, d.redecide)
	if v == nil && d.earlier != nil && matches(d.observed.Offered, wanted) {
		// The inventory's version fits the cluster, but the source may offer another patch than the cluster runs.
		v = checkOffered(d.observed.Offered, d.inv, d.observed.Running, d.earlier, d.redecide)
	}
	if v != nil {
		d.verdicts = append(d.verdicts, *v)
	}
	d.keepVersion(wanted)
}

// keepVersion sets the version of a run that is not an upgrade. With redecide, it records the version that the API
// servers run, if that version matches wanted. Otherwise it keeps an earlier version that has a patch, and warns if the
// hosts have another version.
func (d *decider) keepVersion(wanted string) {
	running := d.observed.Running.onlyInventory(d.inv)
	runs := running.apiServerVersion()
	if d.redecide && matches(runs, wanted) {
		d.out.Versions.Kubernetes = runs
	}
	if d.earlier == nil || d.redecide {
		return
	}
	// now is the version that the API servers run or, if there is no single such version, the version that was just chosen.
	old, now := d.earlier.Versions.Kubernetes, d.out.Versions.Kubernetes
	if runs != "" {
		now = runs
	}
	if sameVersion(old, wanted) && hasPatch(old) && hasPatch(now) && now != old {
		d.warn(fmt.Sprintf("the cluster was built with Kubernetes %s, but the hosts now have %s", old, now),
			"kubeinit apply --redecide, if it was upgraded")
	}
	if hasPatch(old) {
		d.out.Versions.Kubernetes = old
	}
}

// useOffered takes the version of the bundle or package repository, which must match wanted.
func (d *decider) useOffered(wanted string) {
	if !matches(d.observed.Offered, wanted) {
		d.refuse(fmt.Sprintf("source %s has Kubernetes %s, and the inventory wants %s", d.inv.Cluster.Source, d.observed.Offered, wanted),
			"a bundle or package repository with that version, or another version")
		return
	}
	d.out.Versions.Kubernetes = d.observed.Offered
}

// useInstalled takes the version that is preinstalled on the control planes. All control planes must have the same
// version, which must match wanted, and no worker may have a newer version.
func (d *decider) useInstalled(wanted string) {
	version, from := "", ""
	for _, h := range d.inv.With(inventory.ControlPlane) {
		v := d.observed.Hosts[h.Name].Kubernetes
		switch {
		case v == "":
			d.refuseNoKubeadm(h.Name)
		case !matches(v, wanted):
			d.refuse(fmt.Sprintf("%s has Kubernetes %s, and the inventory wants %s", h.Name, v, wanted),
				"install that version there, or another version in the inventory")
		case version == "":
			version, from = v, h.Name
		case v != version:
			d.refuse(fmt.Sprintf("%s has Kubernetes %s, and %s has %s: control planes need the same version", h.Name, v, from, version),
				"install the same version on both")
		}
	}
	if version == "" {
		return
	}
	d.out.Versions.Kubernetes = version
	for _, h := range d.inv.Nodes() {
		v := d.observed.Hosts[h.Name].Kubernetes
		switch {
		case h.Is(inventory.ControlPlane): // checked above
		case v == "":
			d.refuseNoKubeadm(h.Name)
		case compare(v, version) > 0:
			d.refuse(fmt.Sprintf("%s has Kubernetes %s, and no node may be newer than the control planes with %s", h.Name, v, version),
				"install "+version+" there")
		case v != version:
			d.warn(fmt.Sprintf("%s has Kubernetes %s, and the control planes have %s", h.Name, v, version), "install "+version+" there")
		}
	}
}

// refuseNoKubeadm refuses a host without kubeadm, unless the facts of that host were not gathered.
func (d *decider) refuseNoKubeadm(host string) {
	if _, seen := d.observed.Hosts[host]; seen {
		d.refuse(host+" has no kubeadm, and source is preinstalled", "install it there, or source: bundle or apt")
	}
}

// matches reports whether version is the wanted version. If wanted has no patch, every patch of it matches.
func matches(version, wanted string) bool {
	if version == wanted {
		return true
	}
	return !hasPatch(wanted) && minor(version) == wanted
}

// hasPatch reports whether a version has a patch number.
func hasPatch(version string) bool { return strings.Count(version, ".") >= 2 }

// minor returns "1.37" for "1.37.2".
func minor(version string) string {
	parts := strings.SplitN(version, ".", 3)
	return strings.Join(parts[:min(2, len(parts))], ".")
}

// compare orders versions by their numbers. It ignores a suffix such as "-rc.1". An invalid version counts as 0.0.0.
func compare(a, b string) int {
	first, _ := semver.Parse(a)
	second, _ := semver.Parse(b)
	return first.Compare(second)
}
