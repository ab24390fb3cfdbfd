package cluster

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// selected selects among the control planes m1 to m3 and the worker n1, of which some are down.
func selected(t *testing.T, l Selection, built bool, down ...string) (*session, error) {
	t.Helper()
	on := newSite(t, "1.36")
	for name, f := range on.fakes {
		f.OnOutput("true", "")
		if built {
			writeDecisions(t, on, name, 1420)
		}
		if slices.Contains(down, name) {
			f.Close()
		}
	}
	s := &session{file: on.file, inv: on.inv, hosts: on.hosts, warn: func(string) {}}
	return s, l.selectHosts(t.Context(), s)
}

func writeDecisions(t *testing.T, on *site, name string, mtu int) {
	t.Helper()
	d, _ := plan.Decide(on.inv, plan.Observed{}, nil, plan.Options{})
	d.MTU = mtu
	text, err := d.Encode()
	if err == nil {
		err = on.hosts[name].WriteFile(t.Context(), kube.DecisionsFile, text, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestHostsAreSkippedUnlessQuorumIsAtRisk(t *testing.T) {
	skip, limit := Selection{SkipUnreachable: true}, Selection{Limit: []string{"n1"}}
	for _, tt := range []struct {
		l          Selection
		built      bool
		down, want string // want is the skipped hosts, or part of the error or its hint
	}{
		{Selection{}, true, "", ""},
		{Selection{}, true, "n1", "--skip-unreachable"},
		{skip, false, "n1", "n1"},
		{skip, true, "m1 n1", "m1 n1"},
		{skip, true, "m1 m2", "needs a majority"},
		{skip, false, "m3", "new control plane"},
		{limit, true, "m1", "m1 m2 m3"},
		{limit, true, "n1", "connect to n1"},
		{limit, false, "", "new control plane"},
		{Selection{Limit: []string{"a"}}, false, "", ""},
		{Selection{Limit: []string{"n1"}, SkipUnreachable: true}, true, "n1", "none of the selected"},
	} {
		s, err := selected(t, tt.l, tt.built, strings.Fields(tt.down)...)
		got := strings.Join(slices.Sorted(maps.Keys(s.skipped)), " ")
		if err == nil && got != tt.want || err != nil && (len(tt.want) < 9 || !strings.Contains(err.Error()+hintOf(err), tt.want)) {
			t.Errorf("%+v: skips %q, %v", tt, got, err)
		}
	}
}

func TestEtcdIsNotRestartedWithoutASpareMember(t *testing.T) {
	changing := func(p phase.Name, id string) phase.Plan {
		return phase.Plan{Steps: []phase.PlanStep{{ID: string(p) + "/" + id, Phase: p, Changes: []phase.Change{{What: "x"}}}}}
	}
	down, _ := selected(t, Selection{SkipUnreachable: true}, true, "m3")
	limited, _ := selected(t, Selection{Limit: []string{"m2"}}, true)
	for _, tt := range []struct {
		s       *session
		p       phase.Plan
		refused bool
	}{
		{down, changing(phase.Join, "n1/kubeadm"), false},
		{down, changing(phase.Policy, "m2/etcd-timers"), true},
		{down, changing(phase.JoinCP, "m2/kubeadm"), true},
		{limited, changing(phase.Policy, "m2/etcd-timers"), false},
		{limited, changing(phase.Decide, "m2/encryption"), true},
	} {
		if err := tt.s.checkSkipped(tt.p); (err != nil) != tt.refused {
			t.Errorf("%s without %v: %v", tt.p.Steps[0].ID, tt.s.skipped, err)
		}
	}
}

func TestNoKubeletIsUpgradedAheadOfAnAPIServer(t *testing.T) {
	s, _ := selected(t, Selection{Limit: []string{"n1"}}, true)
	runs := plan.Running{APIServers: map[string]string{"m1": "1.36.1", "m2": "1.36.1", "m3": "1.35.4"}}
	if err := s.checkUpgrade(runs, "1.36.1"); err == nil || !strings.Contains(err.Error(), "m3") {
		t.Errorf("with m3 behind: %v", err)
	}
	runs.APIServers["m3"] = "1.36.1"
	if err := s.checkUpgrade(runs, "1.36.1"); err != nil {
		t.Error(err)
	}
}

func TestIgnoredFindingsAreWarnings(t *testing.T) {
	s, _ := selected(t, Selection{Limit: []string{"n1"}, Ignore: []string{"swap-on"}}, true)
	var stop []string
	for _, f := range s.downgradeErrors([]preflight.Finding{
		{ID: check.SwapOn, Severity: preflight.SeverityError, Hosts: []string{"n1"}},
		{ID: check.DiskFull, Severity: preflight.SeverityError, Hosts: []string{"m1"}},
		{ID: check.PathMissing, Severity: preflight.SeverityError, Hosts: []string{"m1"}, Pairs: []preflight.Direction{{From: "n1", To: "m1"}}},
		{ID: check.Inventory, Severity: preflight.SeverityError},
	}) {
		if f.Severity == preflight.SeverityError {
			stop = append(stop, f.ID.String())
		}
	}
	if !slices.Equal(stop, []string{"path-missing", "inventory"}) {
		t.Errorf("errors: %q", stop)
	}
}

func TestDecisionsOfAControlPlaneThatWasSkippedAreStale(t *testing.T) {
	on := newSite(t, "1.36")
	writeDecisions(t, on, "m1", 1300)
	writeDecisions(t, on, "m2", 1400)
	on.fakes["m1"].OnOutput("stat *", "999\n")
	on.fakes["m2"].OnOutput("stat *", "1000\n")
	if d, err := readDecisions(t.Context(), on.inv, on.hosts); err != nil || d.MTU != 1400 {
		t.Errorf("%+v, %v; want the newer ones of m2", d, err)
	}
}

func TestClusterInTwoSitesIsRestored(t *testing.T) {
	findings := []preflight.Finding{{ID: check.QuorumTwoSites, Severity: preflight.SeverityError}}
	for _, restoring := range []bool{false, true} {
		s := &session{restoring: restoring, warn: func(string) {}}
		if err := s.reportFindings(findings); (err == nil) != restoring {
			t.Errorf("restoring %t: %v", restoring, err)
		}
	}
}
