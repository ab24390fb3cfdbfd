package failover

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/meshdstate"
)

func TestStoredMarkOfACleanStopPreventsTheHoldDown(t *testing.T) {
	meshdstate.Each(t, meshdstate.Failover, func(t *testing.T, g meshdstate.Gateway, _ string) {
		s, l, _ := newPair()
		if s.cfg.Started = l.Self.Now(); !s.heldDown() {
			t.Fatal("a start without the mark is not held down")
		}
		for _, name := range g.StateFiles(meshdstate.Failover) {
			if err := l.Store.Save(name, g.Content(name)); err != nil {
				t.Fatal(err)
			}
		}
		if s.heldDown() {
			t.Error("the start counts as one after a crash")
		}
	})
}
