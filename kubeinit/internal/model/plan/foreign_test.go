package plan

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Only the administrator of the routers can route to the pods of such a site. The warning lists the routes before
// the installation, and is not repeated after pods have reached each other.
func TestSitesWithoutAMeshAreToldTheirRoutes(t *testing.T) {
	inv := three(t)
	for i := range inv.Sites {
		inv.Sites[i].Mesh = inventory.MeshNone
	}
	d, verdicts := Decide(inv, measured(inv, 20*ms, 1420), nil, Options{})
	var said []Verdict
	for _, v := range verdicts {
		if strings.Contains(v.Reason, "mesh: none") {
			said = append(said, v)
		}
	}
	if len(said) != len(inv.Sites) {
		t.Fatalf("verdicts %+v, want one for each site", verdicts)
	}
	h := inv.Nodes()[0]
	if want := "ip route add " + d.NodeRanges[h.Name].String() + " via " + h.NodeIP.String(); !strings.Contains(said[0].Fix, want) {
		t.Errorf("no %q in %q", want, said[0].Fix)
	}
	if _, again := Decide(inv, measured(inv, 20*ms, 1420), &d, Options{}); strings.Contains(worse(again), "mesh: none") {
		t.Errorf("said of a cluster that works: %s", worse(again))
	}
	inv.Cluster.CNI.Mode = inventory.CNIManifest
	if _, others := Decide(inv, measured(inv, 20*ms, 1420), nil, Options{}); strings.Contains(worse(others), "mesh: none") {
		t.Errorf("said of another pod network: %s", worse(others))
	}
}
