package core_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// The founder's container networks and its private uplink may come before the
// address that works from here.
func TestJoinDoesNotWaitForSeedsThatAreNotReached(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		if err := w.meshes[0].Close(); err != nil {
			t.Fatal(err)
		}
		var seeds []netip.AddrPort
		for n := range byte(7) {
			seeds = append(seeds, netip.AddrPortFrom(netip.AddrFrom4([4]byte{172, 18 + n, 0, 1}), core.DefaultPort))
		}
		ticket := w.through(siteTwo(t), append(seeds, endpoint(0))...)
		w.start(0)
		begun := time.Now()
		if _, err := w.join(joiner, new(core.MemStore), ticket); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(begun); took > 5*time.Second {
			t.Errorf("join took %v with seven seeds that are not reached", took)
		}
	})
}
