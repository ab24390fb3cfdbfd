package preflight

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
)

func TestManuallyAnnouncedPodsDoNotOverlap(t *testing.T) {
	x := &scenario{preflighttest.Inventory(), nil}
	x.r = cleanReport(x.inv)
	block := netip.MustParsePrefix("10.128.128.0/18")
	m := x.facts("gw10").Mesh
	m.Announced = append(slices.Clone(m.Announced), block)
	overlaps := func() int {
		n := 0
		for _, f := range Findings(x.r, x.inv) {
			if f.ID == check.RangeOverlap {
				n++
			}
		}
		return n
	}
	if overlaps() == 0 {
		t.Error("no finding, and no site is behind an OpenVPN router")
	}
	x.inv.Sites[2].Mesh = inventory.MeshOpenVPN
	if n := overlaps(); n != 0 {
		t.Errorf("%d findings", n)
	}
	x.facts(x.inv.Nodes()[0].Name).Routes = append(x.facts(x.inv.Nodes()[0].Name).Routes, facts.Route{Prefix: block})
	if overlaps() == 0 {
		t.Error("no finding of a node that has the route")
	}
}
