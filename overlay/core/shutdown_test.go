package core_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestPlannedStopIsToldAsOne(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		store := mustInit(t, "one", "10.1.0.0/16")
		a, err := core.Open(t.Context(), p.config(0, store))
		if err != nil {
			t.Fatal(err)
		}
		b := mustOpen(t, p.config(1, p.join(a, 1, "two", "10.2.0.0/16")))
		mustSee(t, b)
		if err := a.Close(); err != nil {
			t.Fatal(err)
		}
		mustWarn(t, b, true)
		mustOpen(t, p.config(0, store))
		mustWarn(t, b, false)
	})
}

// mustWarn waits until m says that a gateway was stopped, or does not any more.
func mustWarn(t *testing.T, m *core.Mesh, want bool) {
	t.Helper()
	told := func(line string) bool {
		return strings.HasPrefix(line, "gateway gw-one of site one was shut down at ")
	}
	testwait.UntilWithin(t, 20*time.Second, func() error {
		if warnings := m.Status().Warnings; slices.ContainsFunc(warnings, told) != want {
			return fmt.Errorf("warnings %q, want the stop told: %t", warnings, want)
		}
		return nil
	})
}
