package phase_test

import (
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

func TestWithoutKeepsTheOrderOfTheOthers(t *testing.T) {
	var l phase.List
	a := l.Add(phase.Nodes, "a", "drain", nil)
	b := l.Add(phase.Nodes, "b", "drain", nil, a)
	l.Add(phase.Nodes, "b", "kubelet", nil, b, "prepare/b/")
	l.Add(phase.Nodes, "c", "drain", nil, "nodes/b/")
	got := l.Without(func(s phase.Step) bool { return s.Host == "b" })
	if len(got) != 2 || !slices.Equal(got[1].Needs, []string{a}) || l[3].Needs[0] != "nodes/b/" {
		t.Errorf("%+v, want c after a", got)
	}
}
