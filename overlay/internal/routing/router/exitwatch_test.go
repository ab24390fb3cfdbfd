package router

import (
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
)

func TestExitWithdrawsItsOfferOnlyWhileItsFirewallBlocksEverything(t *testing.T) {
	var s exitState
	var counters fw.Direction
	for _, phase := range []struct {
		name            string
		offered, passed int64
		blocked, want   bool
	}{
		{"packets pass", 1, 1, true, false},
		{"a strict firewall drops some flows", 1, 0, false, false},
		{"the firewall drops everything", 1, 0, true, true},
		{"the users have left", 0, 0, true, true},
		{"repaired", 0, 0, false, false},
	} {
		for range 2 * exitMemory {
			counters.Offered += phase.offered
			counters.Passed += phase.passed
			s.step(counters, func() bool { return phase.blocked })
		}
		if s.withdrawn != phase.want {
			t.Errorf("%s: withdrawn is %v", phase.name, s.withdrawn)
		}
	}
}
