package router

import (
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/fw"
)

func TestOnlySilenceAfterTrafficOrAChangeOfRulesStartsAForwardingTest(t *testing.T) {
	for name, c := range map[string]struct {
		seen          fw.Transit
		changed, want bool
	}{
		"idle":                     {},
		"idle, new rules":          {changed: true, want: true},
		"both directions pass":     {seen: fw.Transit{Offered: 9, Inbound: 1, Outbound: 1}, changed: true},
		"nothing from the mesh":    {seen: fw.Transit{Offered: 1}, want: true},
		"no reply enters the mesh": {seen: fw.Transit{Offered: 1, Inbound: 1}, want: true},
	} {
		if got := new(transitState).observe(time.Now(), c.seen, c.changed); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestBlockedGatewayYieldsAfterThreeTestsAndItsHoldDownDoubles(t *testing.T) {
	s, now := new(transitState), time.Now()
	until := func(forwards bool) (tests int) {
		for ; s.lost == forwards; tests++ {
			now = now.Add(time.Second)
			s.conclude(now, forwards)
		}
		return tests
	}
	for range 10 {
		s.conclude(now, false)
		s.conclude(now, false)
		if s.conclude(now, true); s.lost {
			t.Fatal("it yields although every third test passes")
		}
	}
	for _, hold := range []int{5, 10, 20} {
		if down, up := until(false), until(true); down != transitFailures || up != hold+1 {
			t.Errorf("it yields after %d tests and returns after %d, want %d and %d", down, up, transitFailures, hold+1)
		}
	}
}
