package overlay_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

func TestPlannedStopIsToldAsOne(t *testing.T) {
	store := mustInit(t, "one", "10.1.0.0/16")
	a, err := overlay.Open(t.Context(), overlay.Config{Store: store, LocalAddrs: loopback})
	if err != nil {
		t.Fatal(err)
	}
	b := mustOpen(t, overlay.Config{Store: mustJoin(t, a, "two", "10.2.0.0/16"), LocalAddrs: loopback})
	mustSee(t, b)
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	mustWarn(t, b, true)
	mustOpen(t, overlay.Config{Store: store, LocalAddrs: loopback})
	mustWarn(t, b, false)
}

// mustWarn waits until m says that a gateway was stopped, or does not any more.
func mustWarn(t *testing.T, m *overlay.Mesh, want bool) {
	t.Helper()
	told := func(line string) bool {
		return strings.HasPrefix(line, "gateway gw-one of site one was shut down at ")
	}
	deadline := time.Now().Add(20 * time.Second)
	for slices.ContainsFunc(m.Status().Warnings, told) != want {
		if time.Now().After(deadline) {
			t.Fatalf("warnings %q, want the stop told: %t", m.Status().Warnings, want)
		}
		<-time.After(20 * time.Millisecond)
	}
}
