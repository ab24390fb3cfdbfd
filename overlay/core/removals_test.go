package core_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// The removals of many short-lived members must not use up a quota.
func TestRemovalAfterManyShortLivedMembers(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, overlaytest.Options{})
		defer w.stop()
		issuer := w.issuer(0)
		remove := func(names []string) {
			t.Helper()
			for _, name := range names {
				if _, err := issuer.Remove(name); err != nil {
					t.Fatalf("remove %s: %v", name, err)
				}
			}
		}
		old := w.joinMany("old", 10)
		for batch := range 20 {
			remove(w.joinMany(fmt.Sprint("ci", batch), 30))
		}
		remove(old)
	})
}
