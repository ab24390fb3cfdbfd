package plan

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// run is a cluster of three control planes and a worker: versions of the API
// servers and kubelets of m1, m2, m3, and of the kubelet of n1.
func run(m1, m2, m3, k1, k2, k3, n1 string) Running {
	return Running{
		APIServers: map[string]string{"m1": m1, "m2": m2, "m3": m3},
		Kubelets:   map[string]string{"m1": k1, "m2": k2, "m3": k3, "n1": n1},
	}
}

func all(v string) Running { return run(v, v, v, v, v, v, v) }

func TestOtherVersionsAreLeftToTheUpgrade(t *testing.T) {
	const asks = ", and the inventory wants "
	for _, tt := range []struct {
		name     string
		built    string // empty: nothing was decided
		wanted   string
		now      Running
		redecide bool
		reason   string // empty: no refusal
		fix      string
	}{
		{"nothing is there", "", "1.36", Running{}, false, "", ""},
		{"same patch", "1.35.2", "1.35.2", all("1.35.2"), false, "", ""},
		{"any patch", "1.35.2", "1.35", all("1.35.2"), false, "", ""},
		{"patch was not decided", "1.35", "1.35.2", all("1.35.2"), false, "", ""},

		{"next minor", "1.35.2", "1.36", all("1.35.2"), false, "the cluster has Kubernetes 1.35.2" + asks + "1.36", "kubeinit upgrade"},
		{"no API answers", "1.35.2", "1.36", Running{}, false, "the cluster has Kubernetes 1.35.2" + asks + "1.36", "kubeinit upgrade"},
		{"nothing was decided", "", "1.36", all("1.35.2"), false, "the cluster has Kubernetes 1.35.2" + asks + "1.36", "kubeinit upgrade"},
		{
			"next patch", "1.35.2", "1.35.4", all("1.35.2"), false,
			"the cluster has Kubernetes 1.35.2" + asks + "1.35.4",
			"kubeinit upgrade",
		},
		{
			"a minor is skipped", "1.34.4", "1.36", all("1.34.4"), false,
			"the cluster has Kubernetes 1.34.4" + asks + "1.36; Kubernetes upgrades cannot skip a minor version",
			`version: "1.35" in the inventory, then kubeinit upgrade, and the same for each minor version until it is 1.36`,
		},
		{
			"half of it is done", "1.35.2", "1.36", run("1.36.1", "1.36.1", "1.35.2", "1.36.1", "1.35.2", "1.35.2", "1.35.2"), false,
			"the cluster has Kubernetes 1.35.2" + asks + "1.36",
			"kubeinit upgrade",
		},
		{
			"half of it is done, and the inventory does not know", "1.35.2", "1.35", run("1.36.1", "1.36.1", "1.36.1", "1.35.2", "1.36.1", "1.36.1", "1.36.1"), false,
			"the inventory wants Kubernetes 1.35, and a part of the cluster runs 1.36.1 already: an upgrade has begun and is not finished",
			`version: "1.36" in the inventory, then kubeinit upgrade`,
		},
		{
			"done, and the inventory does not know", "1.35.2", "1.35", all("1.36.1"), false,
			"the cluster was built with Kubernetes 1.35.2, and its nodes run 1.36.1 now, while the inventory wants 1.35",
			`version: "1.36" in the inventory, then kubeinit upgrade`,
		},
		{
			"done, and kubeinit was not told", "1.35.2", "1.36", all("1.36.1"), false,
			"the cluster was built with Kubernetes 1.35.2, and its nodes run 1.36.1 now, and the inventory wants that too: the upgrade is not recorded yet",
			"kubeinit upgrade",
		},
		{"done, and told", "1.35.2", "1.36", all("1.36.1"), true, "", ""},
		{"done, and told the patch", "1.35.2", "1.36.1", all("1.36.1"), true, "", ""},
		{"told, and no API answers", "1.35.2", "1.36", Running{}, true, "", ""},
		{
			"told too early", "1.35.2", "1.36", run("1.36.1", "1.36.1", "1.36.1", "1.36.1", "1.36.1", "1.36.1", "1.35.2"), true,
			"the cluster has Kubernetes 1.35.2" + asks + "1.36; --redecide is for afterwards, and n1 is not upgraded yet",
			"kubeinit upgrade",
		},
		{
			"older minor", "1.36.1", "1.35", all("1.36.1"), true,
			"the cluster has Kubernetes 1.36.1" + asks + "1.35, which is older: downgrades are not supported",
			`version: "1.36" in the inventory, or kubeinit reset and a new cluster`,
		},
		{
			"older patch", "1.36.10", "1.36.9", all("1.36.10"), false,
			"the cluster has Kubernetes 1.36.10" + asks + "1.36.9, which is older: downgrades are not supported",
			`version: "1.36" in the inventory, or kubeinit reset and a new cluster`,
		},
		{
			"older, and no API answers", "1.36.1", "1.35", Running{}, false,
			"the cluster has Kubernetes 1.36.1" + asks + "1.35, which is older: downgrades are not supported",
			`version: "1.36" in the inventory, or kubeinit reset and a new cluster`,
		},
		{"what is not in the inventory does not count", "1.35.2", "1.36", Running{APIServers: map[string]string{"m1": "1.36.1"}, Kubelets: map[string]string{"dead": "1.35.2"}}, true, "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inv := three(t)
			inv.Cluster.Version = tt.wanted
			inv.Hosts = append(inv.Hosts[:3:3], *inv.Host("n1"))
			var earlier *Decisions
			if tt.built != "" {
				earlier = &Decisions{First: "m1", Versions: Versions{Kubernetes: tt.built}}
			}
			got := CheckSameVersion(inv, tt.now, earlier, tt.redecide)
			if got == nil {
				got = &Verdict{}
			} else if got.Level != etcdtune.Refuse {
				t.Errorf("level %v", got.Level)
			}
			if diff := cmp.Diff([]string{tt.reason, tt.fix}, []string{got.Reason, got.Fix}); diff != "" {
				t.Errorf("-want +got:\n%s", diff)
			}
		})
	}
}

func TestUpgradeByHandIsTakenOver(t *testing.T) {
	inv := three(t)
	old := mustDecide(t, inv, measured(inv, 40*ms, 1420), nil)
	inv.Cluster.Version = "1.38"
	o := measured(inv, 40*ms, 1420)
	for name, f := range o.Hosts {
		f.Kubernetes = "1.38.1"
		o.Hosts[name] = f
	}
	o.Running = all("1.38.0") // the packages are already those of the next patch
	if _, verdicts := Decide(inv, o, &old, Options{}); !strings.Contains(worse(verdicts), "the upgrade is not recorded yet") {
		t.Errorf("verdicts %q", worse(verdicts))
	}
	d, verdicts := Decide(inv, o, &old, Options{Redecide: true})
	if d.Versions.Kubernetes != "1.38.0" || strings.Contains(worse(verdicts), "refuse") {
		t.Errorf("version %s, verdicts %q", d.Versions.Kubernetes, worse(verdicts))
	}
	if again := mustDecide(t, inv, o, &d); again.Versions != d.Versions {
		t.Errorf("and then %s", again.Versions.Kubernetes)
	}
}

func TestBundleOfAnotherPatchIsAnUpgrade(t *testing.T) {
	for _, tt := range []struct {
		name, built, offered, runs string
		redecide                   bool
		want                       string // of the reasons and fixes; empty: no refusal
	}{
		{"same", "1.37.2", "1.37.2", "1.37.2", false, ""},
		{"newer", "1.37.2", "1.37.4", "1.37.2", false, "the cluster has Kubernetes 1.37.2, and source bundle has 1.37.4\nkubeinit upgrade"},
		{"newer, too early", "1.37.2", "1.37.4", "1.37.2", true, "m1, m2, m3, n1 are not upgraded yet"},
		{"newer, done, and not told", "1.37.2", "1.37.4", "1.37.4", false, "and source bundle has that too: the upgrade is not recorded yet\nkubeinit upgrade"},
		{"newer, done, and told", "1.37.2", "1.37.4", "1.37.4", true, ""},
		{"older", "1.37.2", "1.37.1", "1.37.2", true, "and source bundle has 1.37.1, which is older: downgrades are not supported\nsource bundle with Kubernetes 1.37.2, or"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inv := three(t)
			old := mustDecide(t, inv, measured(inv, 40*ms, 1420), nil)
			old.Versions.Kubernetes = tt.built
			inv.Cluster.Source = inventory.SourceBundle
			o := measured(inv, 40*ms, 1420)
			o.Offered, o.Running = tt.offered, all(tt.runs)
			d, verdicts := Decide(inv, o, &old, Options{Redecide: tt.redecide})
			got := ""
			for _, v := range verdicts {
				if v.Level == etcdtune.Refuse {
					got += v.Reason + "\n" + v.Fix + "\n"
				}
			}
			if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
				t.Errorf("refused with %q, want %q", got, tt.want)
			}
			if tt.want == "" && d.Versions.Kubernetes != tt.offered {
				t.Errorf("version %s", d.Versions.Kubernetes)
			}
		})
	}
}
