package reconcile

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestGatewayInHoldDownIsPreferredToOneThatShutsDown(t *testing.T) {
	held, steady := trust.GatewayID{1}, trust.GatewayID{2}
	lan := func(priority uint16) []meshtypes.Route {
		return []meshtypes.Route{{Prefix: netip.MustParsePrefix("10.1.0.0/24"), Priority: priority}}
	}
	for _, tt := range []struct {
		name         string
		held, steady uint16
		want         bool
	}{
		{"the steady gateway is a standby", 0, 100, false},
		{"the steady gateway is drained, and still forwards", 0, router.DrainedPriority, false},
		{"the steady gateway shuts down or has no LAN", 0, router.LastResort, true},
		{"neither gateway has its LAN", router.LastResort, router.LastResort, false},
	} {
		got := eligible([]engine.Announcement{{ID: held, Routes: lan(tt.held)}, {ID: steady, Routes: lan(tt.steady)}},
			map[trust.GatewayID]bool{held: true, steady: true}, map[trust.GatewayID]bool{steady: true})
		if got[held] != tt.want {
			t.Errorf("%s: the gateway in hold-down is eligible: %t, want %t", tt.name, got[held], tt.want)
		}
	}
}
