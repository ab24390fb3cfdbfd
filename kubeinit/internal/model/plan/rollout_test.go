package plan

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// An upgrade that Kubernetes does not support is refused before any change, and the error has a fix.
func TestRolloutRefusesWhatKubernetesDoes(t *testing.T) {
	for _, tt := range []struct {
		name, to    string
		now         Running
		reason, fix string // empty: no refusal
	}{
		{"next minor", "1.36.2", all("1.35.2"), "", ""},
		{"next minor, whatever patch", "1.36", all("1.35.2"), "", ""},
		{"next patch", "1.35.10", all("1.35.9"), "", ""},
		{"it is so already", "1.35.2", all("1.35.2"), "", ""},
		{"begun", "1.36.2", run("1.36.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2"), "", ""},
		{"kubelets that others renewed first", "1.36.2", run("1.35.2", "1.35.2", "1.35.2", "1.36.2", "1.36.2", "1.36.2", "1.36.2"), "", ""},
		{"kubelets may be three behind", "1.37.1", run("1.36.2", "1.36.2", "1.36.2", "1.36.2", "1.36.2", "1.36.2", "1.34.4"), "", ""},
		{
			"no cluster", "1.36", Running{},
			"no control plane of the inventory reports the cluster's version, so nothing can be upgraded", "kubeinit status shows what is wrong; kubeinit apply builds a cluster",
		},
		{
			"a minor is skipped", "1.37", all("1.35.2"),
			"the cluster has Kubernetes 1.35.2, and the inventory wants 1.37; Kubernetes upgrades cannot skip a minor version",
			`version: "1.36" in the inventory, then kubeinit upgrade, and the same for each minor version until it is 1.37`,
		},
		{
			"older", "1.35.1", all("1.35.2"),
			"the cluster has Kubernetes 1.35.2, and 1.35.1 is older: downgrades are not supported", `version: "1.35" in the inventory`,
		},
		{
			"older than a part", "1.35", run("1.36.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2"),
			"the cluster has Kubernetes 1.36.2, and 1.35 is older: downgrades are not supported", `version: "1.36" in the inventory`,
		},
		{
			"API servers apart", "1.37", run("1.37.0", "1.35.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2"),
			"API servers run Kubernetes 1.35.2 and 1.37.0, but the version skew policy allows one minor version between them", "kubeadm upgrade apply on those that are behind, one minor version after another",
		},
		{
			"kubelet too old", "1.37.1", run("1.36.2", "1.36.2", "1.36.2", "1.36.2", "1.36.2", "1.36.2", "1.33.4"),
			"the kubelets of n1 are too old for API servers of Kubernetes 1.37.1: they may be 3 minor versions behind",
			`version: "1.36" in the inventory, then kubeinit upgrade, which upgrades the kubelets; then the same for 1.37.1`,
		},
		{
			"kubelet too new", "1.36.2", run("1.35.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2", "1.35.2", "1.37.0"),
			"the kubelet of n1 runs 1.37.0, and none may be newer than the API servers, which get 1.36.2", `version: "1.37" in the inventory, or an older kubelet there`,
		},
		{
			"host that has not joined", "1.36", Running{APIServers: map[string]string{"m1": "1.35.2"}, Kubelets: map[string]string{"m1": "1.35.2", "m2": "1.35.2", "m3": "1.35.2"}},
			"n1 is in the inventory but not in the cluster", `version: "1.35" in the inventory, then kubeinit apply lets them join; or take them out of the inventory until the upgrade is over`,
		},
	} {
		t.Run(tt.name, func(t *testing.T) { checkRollout(t, tt.now, tt.to, tt.reason, tt.fix) })
	}
}

func TestRolloutCountsNodesThatAreNotListed(t *testing.T) {
	now := all("1.36.2")
	now.Kubelets["old"] = "1.34.4"
	checkRollout(t, now, "1.37", "", "")
	now.Kubelets["old"] = "1.33.4"
	checkRollout(t, now, "1.37", "old is not in the inventory, and too old for API servers of Kubernetes 1.37: their kubelets may be 3 minor versions behind",
		"put old into the inventory, or kubectl delete node old")
	now.APIServers["old"] = "1.36.2"
	checkRollout(t, now, "1.37", "control plane old is not in the inventory, and would stay behind",
		"add it to the inventory again; if it is lost, then kubeinit reset -f FILE old --dead")
}

func checkRollout(t *testing.T, now Running, to, reason, fix string) {
	t.Helper()
	inv := three(t)
	inv.Hosts = append(inv.Hosts[:3:3], *inv.Host("n1"))
	got := CheckUpgrade(inv, now, to)
	if got == nil {
		got = &Verdict{}
	}
	if diff := cmp.Diff([]string{reason, fix}, []string{got.Reason, got.Fix}); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

func TestUpgradeDecidesTheVersionAndNothingElse(t *testing.T) {
	inv := three(t)
	old := mustDecide(t, inv, measured(inv, 40*ms, 1420), nil)
	runs := all("1.37.2")
	for _, h := range inv.Nodes() {
		runs.Kubelets[h.Name] = "1.37.2"
	}
	o := measured(inv, 90*ms, 1400)
	for name, f := range o.Hosts {
		f.Kubernetes = "1.37.3"
		o.Hosts[name] = f
	}
	o.Running = runs
	d, verdicts := Decide(inv, o, &old, Options{Upgrade: true})
	if strings.Contains(worse(verdicts), "refuse") {
		t.Errorf("verdicts %q", worse(verdicts))
	}
	old.Versions.Kubernetes = "1.37.3"
	if diff := cmp.Diff(old.fields(), d.fields(), cmp.AllowUnexported(fieldText{})); diff != "" {
		t.Errorf("decisions: -want +got:\n%s", diff)
	}
}
