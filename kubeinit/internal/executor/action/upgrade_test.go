package action_test

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
)

func TestUpgradedPackagesStayAfterARollback(t *testing.T) {
	m := actiontest.New("a")
	p := action.Packages{Versions: map[string]string{"kubelet": "1.37.1-*"}, Upgrade: true}
	_, err := p.Observe(t.Context(), m)
	wantHint(t, err, "kubelet is not installed as a package", "source: in the inventory")
	m.Install("kubelet", "1.36.4-1.1")
	m.Offer("kubelet", "1.37.1-1.1", "cri-tools")
	m.Offer("cri-tools", "1.37.0-1.1")
	if _, err := apply(t, m, p); err != nil {
		t.Fatal(err)
	}
	if got := m.Snapshot(journal.Dir); !strings.Contains(got, "package kubelet=1.37.1-1.1 held=true") {
		t.Errorf("upgraded:\n%s", got)
	}
	if err := rollBack(t, m); err != nil {
		t.Fatal(err)
	}
	if got := m.Snapshot(journal.Dir); !strings.Contains(got, "package kubelet=1.37.1-1.1 held=false") || !strings.Contains(got, "package cri-tools") {
		t.Errorf("after the rollback:\n%s", got)
	}
}
