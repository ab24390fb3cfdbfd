package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Only "kubeinit upgrade" changes the version of Kubernetes. Every other command must refuse to run if it would install
// another version than the cluster has. The check compares three versions, and derives its advice from how they differ:
//
//	wanted   the version in the inventory, or the version that the source offers
//	running  the versions that the API servers and kubelets report; they differ during an unfinished upgrade
//	built    the version in the earlier decisions; it lags behind after an upgrade by hand

// Running holds the versions that the nodes of a cluster run now, as the cluster's API reports them. The zero value
// means that there is no cluster, or that no API server answered.
type Running struct {
	// APIServers and Kubelets are versions such as "1.37.2", by the name of the node.
	APIServers, Kubelets map[string]string
	// Skipped are the hosts that this run leaves out. Their kubelets may be behind, or missing.
	Skipped map[string]bool
	// Lent holds the lent nodes by name, as in Decisions.Lent.
	Lent map[string]LentNode
}

// onlyInventory returns the versions of the hosts that are in the inventory, without the kubelets of skipped hosts.
func (r *Running) onlyInventory(inv *inventory.Inventory) Running {
	pick := func(from map[string]string) map[string]string {
		out := map[string]string{}
		for name, v := range from {
			if inv.Host(name) != nil {
				out[name] = v
			}
		}
		return out
	}
	kubelets := pick(r.Kubelets)
	maps.DeleteFunc(kubelets, func(name, _ string) bool { return r.Skipped[name] })
	return Running{APIServers: pick(r.APIServers), Kubelets: kubelets}
}

// versions returns the distinct versions of all API servers and kubelets, the oldest first.
func (r *Running) versions() []string {
	all := slices.AppendSeq(slices.Collect(maps.Values(r.APIServers)), maps.Values(r.Kubelets))
	slices.SortFunc(all, func(a, b string) int {
		if c := compare(a, b); c != 0 {
			return c
		}
		return strings.Compare(a, b)
	})
	return slices.Compact(all)
}

// apiServerVersion returns the version that all API servers run, or "" if their versions differ or are not known.
func (r *Running) apiServerVersion() string {
	version := ""
	for _, v := range r.APIServers {
		if version != "" && v != version {
			return ""
		}
		version = v
	}
	return version
}

// CheckSameVersion refuses an inventory whose version of Kubernetes differs from that of the existing cluster, and
// returns nil if the versions agree. After an upgrade by hand, it returns nil only with redecide.
//
// Nodes that are not in the inventory do not count, because they may be gone. If the running versions are unknown,
// redecide accepts the wanted version.
func CheckSameVersion(inv *inventory.Inventory, now Running, earlier *Decisions, redecide bool) *Verdict {
	u := &upgrade{inv: inv, now: now.onlyInventory(inv), wanted: inv.Cluster.Version, wants: "the inventory wants"}
	return u.verdict(earlier, redecide)
}

// checkOffered is like CheckSameVersion, but compares the cluster with the version that a bundle or a package repository
// offers. The offered programs would replace the programs that run.
func checkOffered(offered string, inv *inventory.Inventory, now Running, earlier *Decisions, redecide bool) *Verdict {
	u := &upgrade{
		inv: inv, now: now.onlyInventory(inv), wanted: offered, wants: fmt.Sprintf("source %s has", inv.Cluster.Source), offered: true,
	}
	return u.verdict(earlier, redecide)
}

// verdict compares the wanted version with the running versions. If those are unknown, it compares the wanted version
// with the version that the cluster was built with.
func (u *upgrade) verdict(earlier *Decisions, redecide bool) *Verdict {
	if earlier != nil {
		u.built = earlier.Versions.Kubernetes
	}
	all := u.now.versions()
	if len(all) > 0 {
		return u.compare(all, redecide)
	}
	if u.built == "" || redecide || sameVersion(u.built, u.wanted) {
		return nil
	}
	return u.compare([]string{u.built}, false) // redecide is false here
}

// sameVersion reports whether two versions are the same. Either version may lack the patch.
func sameVersion(a, b string) bool { return matches(a, b) || matches(b, a) }

// upgrade compares a wanted version with the versions of an existing cluster, for CheckSameVersion and checkOffered.
type upgrade struct {
	inv    *inventory.Inventory
	now    Running
	wanted string // the inventory's version, or the offered version
	wants  string // the words that introduce wanted in a message, such as "the inventory wants"
	built  string // the version in the earlier decisions; empty if there are none

	offered bool // wanted is the offered version
}

// compare compares the running versions, oldest first, with the wanted version. It returns nil if all nodes run the
// wanted version, unless the earlier decisions record another version and redecide is not set.
func (u *upgrade) compare(all []string, redecide bool) *Verdict {
	oldest, newest := all[0], all[len(all)-1]
	switch {
	// A wanted version without a patch, such as 1.37, sorts before 1.37.2. sameVersion keeps that from counting as older.
	case !sameVersion(newest, u.wanted) && compare(u.wanted, newest) < 0:
		return u.refuseOlder(oldest, newest)
	case !sameVersion(oldest, u.wanted):
		return u.refuseNewer(oldest, redecide)
	case u.built != "" && !sameVersion(u.built, u.wanted) && !redecide:
		return refusal(upgradeCommand,
			"the cluster was built with Kubernetes %s, and its nodes run %s now, and %s that too: the upgrade is not recorded yet", u.built, newest, u.wants)
	}
	return nil
}

// refuseNewer returns the refusal of a wanted version that is newer than the oldest running version.
func (u *upgrade) refuseNewer(oldest string, redecide bool) *Verdict {
	reason := fmt.Sprintf("the cluster has Kubernetes %s, and %s %s", oldest, u.wants, u.wanted)
	if behind := u.behind(u.wanted); redecide && len(behind) > 0 {
		reason += fmt.Sprintf("; --redecide is for afterwards, and %s not upgraded yet", isAre(behind))
	}
	if next := nextMinor(oldest); next != "" && compare(minor(u.wanted), next) > 0 {
		return refusal(stepwise(next, u.wanted), "%s; %s", reason, noSkippedMinor)
	}
	return refusal(upgradeCommand, "%s", reason)
}

// upgradeCommand is the command that changes versions.
const upgradeCommand = "kubeinit upgrade"

// noSkippedMinor states the rule MaximumAllowedMinorVersionUpgradeSkew of kubeadm (phases/upgrade/policy.go).
const noSkippedMinor = "Kubernetes upgrades cannot skip a minor version"

// stepwise describes the upgrade path to a version that is more than one minor version ahead.
func stepwise(next, to string) string {
	return fmt.Sprintf("%s, and the same for each minor version until it is %s", upgradeAdvice(next), minor(to))
}

// refuseOlder returns the refusal of a wanted version that is older than the newest running version. The cause is an
// unfinished upgrade, an upgrade that the inventory does not reflect, or an attempted downgrade.
func (u *upgrade) refuseOlder(oldest, newest string) *Verdict {
	switch {
	case sameVersion(oldest, u.wanted):
		return refusal(upgradeAdvice(newest),
			"%s Kubernetes %s, and a part of the cluster runs %s already: an upgrade has begun and is not finished", u.wants, u.wanted, newest)
	case u.built != "" && sameVersion(u.built, u.wanted) && oldest == newest:
		return refusal(upgradeAdvice(newest),
			"the cluster was built with Kubernetes %s, and its nodes run %s now, while %s %s", u.built, newest, u.wants, u.wanted)
	}
	fix := fmt.Sprintf("version: %q in the inventory, or kubeinit reset and a new cluster", minor(newest))
	if u.offered {
		fix = fmt.Sprintf("source %s with Kubernetes %s, or kubeinit reset and a new cluster", u.inv.Cluster.Source, newest)
	}
	return refusal(fix, "the cluster has Kubernetes %s, and %s %s, which is older: downgrades are not supported", newest, u.wants, u.wanted)
}

// refusal returns a verdict of the level Refuse. fix is the advice, and format and args give the reason.
func refusal(fix, format string, args ...any) *Verdict {
	return &Verdict{Level: etcdtune.Refuse, Reason: fmt.Sprintf(format, args...), Fix: fix}
}

// upgradeAdvice tells the operator to put the minor version of version into the inventory, and to run the upgrade.
func upgradeAdvice(version string) string {
	return fmt.Sprintf("version: %q in the inventory, then %s", minor(version), upgradeCommand)
}

// behind returns the nodes whose API server or kubelet does not run version, in the order of the inventory.
func (u *upgrade) behind(version string) []string {
	var names []string
	for _, h := range u.inv.Nodes() {
		for _, running := range []map[string]string{u.now.APIServers, u.now.Kubelets} {
			if v, runs := running[h.Name]; runs && !sameVersion(v, version) && !slices.Contains(names, h.Name) {
				names = append(names, h.Name)
			}
		}
	}
	return names
}

// isAre is "a is" or "a, b are".
func isAre(names []string) string {
	if len(names) == 1 {
		return names[0] + " is"
	}
	return strings.Join(names, ", ") + " are"
}

// nextMinor returns "1.38" for "1.37.2", and an empty string for an invalid version.
func nextMinor(version string) string {
	v, ok := semver.Parse(version)
	if !ok {
		return ""
	}
	return fmt.Sprintf("%d.%d", v.Major, v.Minor+1)
}
