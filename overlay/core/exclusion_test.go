package core_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestExcludedGatewayKnowsIt(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		knows := func(i int, want core.Exclusion, within time.Duration) {
			t.Helper()
			w.until(within, "it is "+string(want), func() bool { return w.meshes[i].Status().Self.Excluded == want })
		}
		_, err := w.issuer(0).Remove("gw-site2")
		w.must(err)
		knows(2, core.ExcludedRemoved, time.Second)
	})
}

func TestGatewayThatWasShutDownIsNotUp(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		told := func() bool {
			return slices.ContainsFunc(w.meshes[0].Status().Warnings, func(line string) bool { return strings.Contains(line, "was shut down") })
		}
		up := func() bool {
			return slices.ContainsFunc(w.meshes[0].Status().Peers,
				func(p core.PeerStatus) bool { return p.Site == "site1" && p.State == core.PeerUp })
		}
		w.issuer(0) // opens a stream connection to the other issuer
		w.lose(1)
		time.Sleep(100 * time.Millisecond) // virtual
		if !told() || up() {
			t.Errorf("after the shutdown: warning %t, up %t", told(), up())
		}
		w.startAll(1)

		// After a key rotation the old identity is no peer any more.
		w.issuer(0)
		w.must(w.meshes[1].Trust().Rotate(t.Context()))
		<-w.meshes[1].Done()
		w.start(1)
		time.Sleep(time.Second) // virtual: the notices arrive
		w.until(5*time.Second, "the new identity is up", up)
		if told() {
			t.Errorf("after a key rotation: %q", w.meshes[0].Status().Warnings)
		}
		w.must(w.meshes[0].SetDrained(t.Context(), false))
	})
}
