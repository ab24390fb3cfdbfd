package status

import (
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

func TestUnlistedNodesAreFound(t *testing.T) {
	in := kubetest.Reference(t, nil)
	if got, err := UnlistedNodes(t.Context(), in.Inventory, in.Hosts); err != nil || got != nil {
		t.Errorf("without a cluster: %q, %v", got, err)
	}
	h := in.Hosts["master01"].(*hosttest.Fake)
	if err := h.WriteFile(t.Context(), kube.AdminConf, []byte("a"), 0o600); err != nil {
		t.Fatal(err)
	}
	h.OnOutput("kubectl *", "node01\nold02\nmaster01\nold01\n")
	if got, err := UnlistedNodes(t.Context(), in.Inventory, in.Hosts); err != nil || !slices.Equal(got, []string{"old01", "old02"}) {
		t.Errorf("got %q, %v; want those that are not in the inventory", got, err)
	}
}
