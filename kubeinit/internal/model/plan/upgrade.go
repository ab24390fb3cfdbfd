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

// Running is what the nodes of a cluster run now, as its API says. The zero value
// says that there is no cluster, or that no API answered.
type Running struct {
	// APIServers and Kubelets are versions such as "1.37.2", by the name of the node.
	APIServers, Kubelets map[string]string
	// Skipped are the hosts that this run leaves out. Their kubelets may be behind, or missing.
	Skipped map[string]bool
	// Lent is Decisions.Lent.
	Lent map[string]LentNode
}

// of is what runs on hosts of an inventory.
func (r *Running) of(inv *inventory.Inventory) Running {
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

// versions are all that run, each once.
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

// control is the version of all API servers, empty if they differ or if it is not
// known.
func (r *Running) control() string {
	version := ""
	for _, v := range r.APIServers {
		if version != "" && v != version {
			return ""
		}
		version = v
	}
	return version
}

// Upgrade refuses a version of Kubernetes that is not the one of the cluster that
// exists: what builds a cluster changes no versions, and kubeinit upgrade does. It is
// nil where nothing is to be upgraded, and after an upgrade by hand with redecide.
//
// Nodes that are not in the inventory do not count: they may be gone. earlier are the decisions of the cluster, nil
// if there are none. If the running versions are unknown, redecide accepts the wanted version.
func Upgrade(inv *inventory.Inventory, now Running, earlier *Decisions, redecide bool) *Verdict {
	u := &upgrade{inv: inv, now: now.of(inv), wanted: inv.Cluster.Version, wants: "the inventory wants"}
	return u.verdict(earlier, redecide)
}

// upgradeTo is Upgrade for the patch that a bundle or an archive has: its programs
// would take the place of those that run.
func upgradeTo(offered string, inv *inventory.Inventory, now Running, earlier *Decisions, redecide bool) *Verdict {
	u := &upgrade{inv: inv, now: now.of(inv), wanted: offered, wants: fmt.Sprintf("source %s has", inv.Cluster.Source), offered: true}
	return u.verdict(earlier, redecide)
}

func (u *upgrade) verdict(earlier *Decisions, redecide bool) *Verdict {
	if earlier != nil {
		u.built = earlier.Versions.Kubernetes
	}
	all := u.now.versions()
	if len(all) > 0 {
		return u.compare(all, redecide)
	}
	if u.built == "" || redecide || fits(u.built, u.wanted) {
		return nil
	}
	return u.compare([]string{u.built}, false)
}

// fits says whether two versions are the same, of which either may lack the patch.
func fits(a, b string) bool { return matches(a, b) || matches(b, a) }

// upgrade checks one change of version.
type upgrade struct {
	inv    *inventory.Inventory
	now    Running
	wanted string // by the inventory, or what is offered
	wants  string // who wants it, and that
	built  string // decided, empty if that is not known

	offered bool // wanted is what is offered
}

// compare compares the running versions, oldest first, with the wanted version.
func (u *upgrade) compare(all []string, redecide bool) *Verdict {
	oldest, newest := all[0], all[len(all)-1]
	switch {
	case !fits(newest, u.wanted) && compare(u.wanted, newest) < 0:
		return u.backwards(oldest, newest)
	case !fits(oldest, u.wanted):
		return u.forwards(oldest, redecide)
	case u.built != "" && !fits(u.built, u.wanted) && !redecide:
		return refusal(upgrading,
			"the cluster was built with Kubernetes %s, and its nodes run %s now, and %s that too: the upgrade is not recorded yet", u.built, newest, u.wants)
	}
	return nil
}

// forwards is about a wish for a newer version than the oldest that runs.
func (u *upgrade) forwards(oldest string, redecide bool) *Verdict {
	reason := fmt.Sprintf("the cluster has Kubernetes %s, and %s %s", oldest, u.wants, u.wanted)
	if behind := u.behind(u.wanted); redecide && len(behind) > 0 {
		reason += fmt.Sprintf("; --redecide is for afterwards, and %s not upgraded yet", isAre(behind))
	}
	if next := nextMinor(oldest); next != "" && compare(minor(u.wanted), next) > 0 {
		return refusal(stepwise(next, u.wanted), "%s; %s", reason, skipsNone)
	}
	return refusal(upgrading, "%s", reason)
}

// upgrading is the command that changes versions.
const upgrading = "kubeinit upgrade"

// skipsNone is MaximumAllowedMinorVersionUpgradeSkew of kubeadm (phases/upgrade/policy.go).
const skipsNone = "Kubernetes upgrades cannot skip a minor version"

// stepwise describes the upgrade path to a version that is more than one minor version ahead.
func stepwise(next, to string) string {
	return fmt.Sprintf("%s, and the same for each minor version until it is %s", upgradeIn(next), minor(to))
}

// backwards is about a wish for an older version than the newest that runs.
func (u *upgrade) backwards(oldest, newest string) *Verdict {
	switch {
	case fits(oldest, u.wanted):
		return refusal(upgradeIn(newest), "%s Kubernetes %s, and a part of the cluster runs %s already: an upgrade has begun and is not finished", u.wants, u.wanted, newest)
	case u.built != "" && fits(u.built, u.wanted) && oldest == newest:
		return refusal(upgradeIn(newest), "the cluster was built with Kubernetes %s, and its nodes run %s now, while %s %s", u.built, newest, u.wants, u.wanted)
	}
	fix := fmt.Sprintf("version: %q in the inventory, or kubeinit reset and a new cluster", minor(newest))
	if u.offered {
		fix = fmt.Sprintf("source %s with Kubernetes %s, or kubeinit reset and a new cluster", u.inv.Cluster.Source, newest)
	}
	return refusal(fix, "the cluster has Kubernetes %s, and %s %s, which is older: downgrades are not supported", newest, u.wants, u.wanted)
}

func refusal(fix, format string, args ...any) *Verdict {
	return &Verdict{Level: etcdtune.Refuse, Reason: fmt.Sprintf(format, args...), Fix: fix}
}

// upgradeIn is what to do when the inventory has not heard of a version that runs.
func upgradeIn(version string) string {
	return fmt.Sprintf("version: %q in the inventory, then %s", minor(version), upgrading)
}

// behind are the hosts of which a part is not of a version, in the order of the
// inventory.
func (u *upgrade) behind(version string) []string {
	var names []string
	for _, h := range u.inv.Nodes() {
		for _, running := range []map[string]string{u.now.APIServers, u.now.Kubelets} {
			if v, runs := running[h.Name]; runs && !fits(v, version) && !slices.Contains(names, h.Name) {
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
