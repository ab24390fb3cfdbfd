package main

import (
	"slices"
	"strings"
	"testing"
)

func TestChangeSelectsSuites(t *testing.T) {
	table, all := realTable(t), realPackages(t)
	tests := []struct {
		file       string
		addedToCI  string // the suites of the tier ci, apart from those that are about every package
		affected   string // some suites of make test-all
		unaffected string
	}{
		{"overlay/internal/host/hostnet/hostnet.go", "robustness-ci", "demo-nat e2e-kube,PART=network", "model e2e-kube,PART=upgrade"},
		{"overlay/internal/host/hostnet/table_test.go", "robustness-ci", "race", "demo-nat"},
		{"overlay/internal/peering/path/peer.go", "test-meshes sim-ci", "sim robustness", "openvpn"},
		{"overlay/internal/datapath/udp/udp_windows.go", "cross", "openvpn", "model"},
		{"overlay/meshnet/meshnet.go", "", "e2e-embed", "openvpn"},
		{"kubeinit/internal/operations/preflight/facts/facts.sh", "", "conformance firewalls", "demo-nat sim"},
		{"docs/dns.md", "", "e2e-dns test-long", "race demo-nat"},
		{".ci/deps", "", "integration", "demo-nat"},
		{".ci/guest-kernel", "kernel-smoke", "kernel demo-kernel", "demo-nat"},
		{"lab/model/check.sh", "", "model", "demo-nat"},
	}
	for _, tt := range tests {
		c := newChange(table, table, all, []string{tt.file})
		var added []string
		for _, s := range table.Suites {
			if s.Tier == tierCI && s.About != "..." && c.touches(s) {
				added = append(added, s.Name)
			}
		}
		if got := strings.Join(added, " "); got != tt.addedToCI {
			t.Errorf("%s adds %q to .ci/run, want %q", tt.file, got, tt.addedToCI)
		}
		for name := range strings.FieldsSeq(tt.affected + " " + tt.unaffected) {
			s, found := table.find(name)
			if want := slices.Contains(strings.Fields(tt.affected), name); !found || c.canAffect(s) != want {
				t.Errorf("%s affects %s: want %v (the suite exists: %v)", tt.file, name, want, found)
			}
		}
	}
}

func TestChangeOfTheTableSelectsItsRows(t *testing.T) {
	before, after := realTable(t), realTable(t)
	i := slices.IndexFunc(after.Suites, func(s suite) bool { return s.Name == "e2e-kube" })
	after.Suites[i].Run += " -short"
	c := newChange(before, after, nil, []string{tableFile})
	for _, s := range after.Suites {
		if base, _ := splitName(s.Name); c.touches(s) != (base == "e2e-kube") {
			t.Errorf("a new command of e2e-kube touches %s: %v", s.Name, c.touches(s))
		}
	}
	after.Prelude += "true\n"
	if !newChange(before, after, nil, []string{tableFile}).everything {
		t.Error("a new prelude does not affect every suite")
	}
}

// No shipped code is outside the selection.
func TestEveryPackageOfAProgramAffectsAHeavySuite(t *testing.T) {
	table, all := realTable(t), realPackages(t)
	heavy := table.where(func(s suite) bool { return s.Tier == tierHeavy && !slices.Contains(s.About.list(), "...") })
	isProgram := func(dir string) bool {
		return slices.Contains([]string{"meshd", "kubeinit", "kubeinit/kubectl-planet", "kubeinit/planet-agent"}, dir)
	}
	for dir := range all.importedBy(isProgram) {
		if c := newChange(table, table, all, []string{dir + "/file.go"}); !slices.ContainsFunc(heavy, c.canAffect) {
			t.Errorf("a change of %s affects no heavy suite", dir)
		}
	}
}
