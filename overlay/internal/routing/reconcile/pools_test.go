package reconcile

import (
	"crypto/ed25519"
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestOnlyTheAcceptedPoolsOfAnIssuerAreRouted(t *testing.T) {
	f := newFixture(t)
	host := &collidingHost{Host: f.host, deleted: true}
	f.c.cfg.Host = host
	pool, claimed := netip.MustParsePrefix("10.200.0.0/16"), netip.MustParsePrefix("10.201.0.0/16")
	f.Add(f.CA.Gateway("gw-four", "four").Record(func(r *record.Record) { r.Pools = []netip.Prefix{claimed} }))
	f.Add(f.CA.Gateway("gw-three", "three").Record(func(r *record.Record) {
		r.Pools = []netip.Prefix{f.Self.Granted()[0], pool}
		r.IssuerProof = ed25519.Sign(f.CA.Issuing, trust.IssuerProof(f.Self.Mesh, r.Chain.Certificate.Identity))
	}))
	want := func(when string, routes ...netip.Prefix) {
		t.Helper()
		if f.mustApply(t); !slices.Equal(f.host.got.Routes, append(routes, f.Self.Block)) {
			t.Errorf("%s: routes %v, want %v and the overlay block", when, f.host.got.Routes, routes)
		}
	}
	want("by default", pool)
	f.mustHold(t, "by default", "[10.2.0.0/16 10.200.0.0/16]")
	f.c.SetImports([]meshtypes.Import{{Prefix: netip.MustParsePrefix("10.2.0.0/16")}})
	want("outside the accept list")
	f.c.SetImports(nil)
	host.deleted = false
	want("with a route of the host")
	if !slices.ContainsFunc(f.c.Desired().Refused, func(r engine.Refused) bool { return r.Prefix == pool }) {
		t.Errorf("refused: %v, want the pool", f.c.Desired().Refused)
	}
}
