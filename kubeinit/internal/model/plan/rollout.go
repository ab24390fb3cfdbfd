package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// The version skew that Kubernetes supports: kubernetes.io/releases/version-skew-policy, and
// MaximumAllowedMinorVersionKubeletSkew of kubeadm (phases/upgrade/policy.go).
const (
	serverSkew  = 1 // minor versions between API servers
	kubeletSkew = 3 // minor versions by which a kubelet may be older than an API server
)

// CheckUpgrade checks an upgrade of the cluster to the version to, which may lack its patch. It refuses an upgrade that
// Kubernetes does not support or that could not complete, and otherwise returns nil. Unlike CheckSameVersion, it also
// considers the nodes that are not in the inventory, because those nodes keep their versions.
func CheckUpgrade(inv *inventory.Inventory, now Running, to string) *Verdict {
	r := &rollout{inv: inv, now: now, to: to}
	for _, check := range []func() *Verdict{r.checkExists, r.checkMembership, r.checkAPIServers, r.checkKubelets} {
		if v := check(); v != nil {
			return v
		}
	}
	return nil
}

// rollout holds the arguments of CheckUpgrade. Each of its checks returns nil, or a refusal that is built from the
// advice first and the reason second. checkExists must run first, because the other checks need at least one version.
type rollout struct {
	inv *inventory.Inventory
	now Running // the versions that run now
	to  string  // the target version
}

// checkExists refuses the upgrade unless the cluster has reported the versions of its API servers and kubelets.
func (r *rollout) checkExists() *Verdict {
	if len(r.now.APIServers) > 0 && len(r.now.Kubelets) > 0 {
		return nil
	}
	return refusal("kubeinit status shows what is wrong; kubeinit apply builds a cluster", "no control plane of the inventory reports the cluster's version, so nothing can be upgraded")
}

// checkMembership refuses the differences between the inventory and the cluster that would keep the upgrade from
// completing: a node of the inventory that has not joined, or a control plane that is not in the inventory.
func (r *rollout) checkMembership() *Verdict {
	var missing []string
	for _, h := range r.inv.Nodes() {
		if r.now.Kubelets[h.Name] == "" && !r.now.Skipped[h.Name] {
			missing = append(missing, h.Name)
		}
	}
	if len(missing) > 0 {
		return refusal(fmt.Sprintf("version: %q in the inventory, then kubeinit apply lets them join; or take them out of the inventory until the upgrade is over", minor(oldest(r.now.APIServers))),
			"%s in the inventory but not in the cluster", isAre(missing))
	}
	for _, name := range slices.Sorted(maps.Keys(r.now.APIServers)) {
		if r.inv.Host(name) == nil { // kubeadm updates kube-proxy and DNS only when no control plane is behind
			return refusal(fmt.Sprintf("add it to the inventory again; if it is lost, then kubeinit reset -f FILE %s --dead", name),
				"control plane %s is not in the inventory, and would stay behind", name)
		}
	}
	return nil
}

// checkAPIServers refuses three cases: a downgrade, API servers that are more than serverSkew minor versions apart, and
// a target that is more than serverSkew minor versions ahead of the oldest API server.
func (r *rollout) checkAPIServers() *Verdict {
	first, last := oldest(r.now.APIServers), newest(r.now.APIServers)
	switch {
	// A target without a patch, such as 1.37, sorts before 1.37.2. sameVersion keeps that from counting as a downgrade.
	case !sameVersion(last, r.to) && compare(r.to, last) < 0:
		return refusal(fmt.Sprintf("version: %q in the inventory", minor(last)), "the cluster has Kubernetes %s, and %s is older: downgrades are not supported", last, r.to)
	case semver.Minor(last)-semver.Minor(first) > serverSkew:
		return refusal("kubeadm upgrade apply on those that are behind, one minor version after another",
			"API servers run Kubernetes %s and %s, but the version skew policy allows one minor version between them", first, last)
	case semver.Minor(r.to)-semver.Minor(first) > serverSkew:
		return refusal(stepwise(nextMinor(first), r.to),
			"the cluster has Kubernetes %s, and the inventory wants %s; %s", first, r.to, noSkippedMinor)
	}
	return nil
}

// checkKubelets refuses kubelets of a newer minor version than the target, and kubelets that are too old for API servers
// of the target version. The advice for an old kubelet depends on who can upgrade that node.
func (r *rollout) checkKubelets() *Verdict {
	// ahead lists the kubelets that are too new. The kubelets that are too old are split by who can upgrade them: kubeinit
	// for a host of the inventory (old), the owner for a lent node (lent), and neither for any other node (unlisted).
	var old, unlisted, lent, ahead []string
	for _, name := range slices.Sorted(maps.Keys(r.now.Kubelets)) {
		v := r.now.Kubelets[name]
		switch {
		case !sameVersion(v, r.to) && semver.Minor(v) > semver.Minor(r.to):
			ahead = append(ahead, name)
		case semver.Minor(r.to)-semver.Minor(v) <= kubeletSkew: // within the supported skew
		case r.now.Lent[name].Pods.IsValid():
			lent = append(lent, name)
		case r.inv.Host(name) == nil:
			unlisted = append(unlisted, name)
		default:
			old = append(old, name)
		}
	}
	servers := minor(oldest(r.now.APIServers))
	switch {
	case len(ahead) > 0:
		return refusal(fmt.Sprintf("version: %q in the inventory, or an older kubelet there", minor(newest(r.now.Kubelets))),
			"the kubelet of %s runs %s, and none may be newer than the API servers, which get %s", strings.Join(ahead, ", "), newest(r.now.Kubelets), r.to)
	case len(lent) > 0:
		return refusal("their owners run kubeinit node upgrade; or for each: kubeinit invite revoke -f FILE NAME",
			"%s lent, and too old for API servers of Kubernetes %s: their kubelets may be %d minor versions behind", isAre(lent), r.to, kubeletSkew)
	case len(unlisted) > 0:
		return refusal(
			fmt.Sprintf("put %s into the inventory, or kubectl delete node %s", strings.Join(unlisted, ", "), strings.Join(unlisted, " ")),
			"%s not in the inventory, and too old for API servers of Kubernetes %s: their kubelets may be %d minor versions behind",
			isAre(unlisted), r.to, kubeletSkew)
	case len(old) > 0:
		return refusal(fmt.Sprintf("%s, which upgrades the kubelets; then the same for %s", upgradeAdvice(servers), r.to),
			"the kubelets of %s are too old for API servers of Kubernetes %s: they may be %d minor versions behind", strings.Join(old, ", "), r.to, kubeletSkew)
	}
	return nil
}

// oldest returns the oldest version in running, which must not be empty.
func oldest(running map[string]string) string {
	return slices.MinFunc(slices.Collect(maps.Values(running)), compare)
}

// newest returns the newest version in running, which must not be empty.
func newest(running map[string]string) string {
	return slices.MaxFunc(slices.Collect(maps.Values(running)), compare)
}
