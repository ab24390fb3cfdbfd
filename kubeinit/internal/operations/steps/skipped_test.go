package steps

import (
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// skipping returns the IDs of the steps when the hosts in skip are skipped, and the hosts in unreachable are also
// not connected. The executor must accept the steps.
func skipping(t *testing.T, skip, unreachable []string) []string {
	t.Helper()
	in := newInput(t, nil)
	in.Skipped = map[string]bool{}
	for _, name := range slices.Concat(skip, unreachable) {
		in.Skipped[name] = true
	}
	for _, name := range unreachable {
		delete(in.Hosts, name)
		delete(in.Containerd, name)
	}
	all := mustAll(t, in)
	e := &phase.Executor{Hosts: in.Hosts}
	if p, err := e.Plan(t.Context(), all); len(p.Steps) == 0 {
		t.Fatal(err)
	}
	var ids []string
	for _, s := range all {
		ids = append(ids, s.ID)
		a := s.Action
		if w, ok := a.(interface{ Unwrap() phase.Action }); ok {
			a = w.Unwrap()
		}
		if f, ok := a.(action.File); ok && strings.HasSuffix(s.ID, "/apiproxy.json") && !strings.Contains(string(f.Content), "master01") {
			t.Errorf("%s forgets a skipped control plane", s.ID)
		}
	}
	return ids
}

func TestAnyHostCanBeSkipped(t *testing.T) {
	for _, h := range newInput(t, nil).Inventory.Hosts {
		ids := skipping(t, nil, []string{h.Name})
		if at := slices.IndexFunc(ids, func(id string) bool { return strings.Contains(id, h.Name) }); at >= 0 {
			t.Errorf("%s is skipped, and there is a step %s", h.Name, ids[at])
		}
		if h.Name != "node02" && !slices.ContainsFunc(ids, func(id string) bool { return strings.HasSuffix(id, "/node-node02") }) {
			t.Errorf("without %s, node02 gets no labels", h.Name)
		}
	}
}

func TestLimitChangesOtherHostsOnlyForTheNamedOne(t *testing.T) {
	ids := skipping(t, []string{"master01", "master02", "master03", "lb", "gw10", "gw20", "gw30"}, []string{"node02", "node03", "node04"})
	others := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return strings.Contains(id, "/node01/") || strings.HasPrefix(id, "prove/") })
	want := []string{
		"decide/master01/decisions.json", "decide/master02/decisions.json", "decide/master03/decisions.json",
		"podnet/gw20/grant", "podnet/gw20/routeset", "policy/master01/configmap", "policy/master01/node-node01",
	}
	if !slices.Equal(others, want) || !slices.Contains(ids, "join/node01/kubeadm") || !slices.Contains(ids, "prove/node01/node") {
		t.Errorf("steps of other hosts: %q\nwant %q", others, want)
	}
}
