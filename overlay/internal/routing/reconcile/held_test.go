package reconcile

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

func TestGrantIsHeldWhileItsOwnerDoesNotAnnounceIt(t *testing.T) {
	f := newFixture(t)
	f.Add(f.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record(func(r *record.Record) { r.Routes = nil }))
	f.Add(f.CA.Gateway("gw-four", "four", "10.4.0.0/16").Record(func(r *record.Record) { r.Routes, r.Endpoints, r.Left = nil, nil, true }))
	for _, tt := range []struct{ accept, want string }{
		{"0.0.0.0/0", "[10.2.0.0/16 10.3.0.0/16]"},
		{"10.2.0.0/16", "[10.2.0.0/16]"},
		{"10.3.7.0/24", "[10.3.7.0/24]"},
	} {
		f.c.SetAccept([]netip.Prefix{netip.MustParsePrefix(tt.accept)})
		f.mustApply(t)
		held := slices.DeleteFunc(f.host.got.Held(), func(p netip.Prefix) bool { return p == f.Self.Block })
		if got := fmt.Sprint(cidr.Sorted(held)); got != tt.want {
			t.Errorf("accept %s: held %s, want %s", tt.accept, got, tt.want)
		}
	}
}

// collidingHost has a static route for every prefix, and knows of its deletion only after Refresh.
type collidingHost struct {
	router.Host
	deleted, known bool
}

func (*collidingHost) Managed() bool                           { return true }
func (h *collidingHost) Refresh([]netip.Prefix) error          { h.known = h.deleted; return nil }
func (h *collidingHost) Collision(netip.Prefix) (string, bool) { return "collides", !h.known }

func TestCollidingPrefixIsHeldAndRoutedInThePassAfterTheCollision(t *testing.T) {
	f, prefix := newFixture(t), netip.MustParsePrefix("10.2.0.0/16")
	host := &collidingHost{Host: f.host}
	f.c.cfg.Host = host
	f.SetPath(f.two.ID, "192.0.2.9:17946", true)
	f.Table.KeyValidated(f.two.ID, f.two.WireGuard)
	f.mustApply(t)
	if held := f.host.got.Held(); len(f.c.Routes()) != 0 || !slices.Contains(held, prefix) {
		t.Errorf("with a collision: routes %v, held %v", f.c.Routes(), held)
	}
	host.deleted = true
	if f.mustApply(t); !slices.Contains(f.c.Routes(), prefix) {
		t.Errorf("after it: routes %v", f.c.Routes())
	}
}
