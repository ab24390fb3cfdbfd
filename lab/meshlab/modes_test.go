//go:build integration || kernel

package meshlab_test

import (
	"maps"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// meshOfDatapaths starts one site for each data path, named after it, and copies data between the LANs of every pair.
// want lists for each configured data path those that meshd may report.
func meshOfDatapaths(t *testing.T, program string, want map[core.Datapath][]core.Datapath) {
	t.Helper()
	var sites []meshlab.Site
	for _, datapath := range slices.Sorted(maps.Keys(want)) {
		sites = append(sites, meshlab.Site{Name: string(datapath), Args: []string{"--datapath", string(datapath)}})
	}
	ctx := within(t, testLimit)
	w := newInternet(ctx, t, program, sites...)
	for i, a := range sites {
		status, err := w.Status(ctx, a.Gateways()[0])
		w.must(err)
		if want := want[core.Datapath(a.Name)]; !slices.Contains(want, status.Self.Datapath) {
			t.Errorf("datapath %s: meshd runs with %q (%s), want one of %q", a.Name, status.Self.Datapath, status.Self.DatapathWhy, want)
		}
		for _, b := range sites[:i] {
			w.copies(ctx, a.Name, b.Name)
		}
	}
}
