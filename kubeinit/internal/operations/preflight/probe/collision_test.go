package probe

import (
	"net/netip"
	"testing"
	"testing/synctest"
)

func TestCollisionIsRecognisedAndRetriedAFewTimes(t *testing.T) {
	loopback := netip.MustParseAddr("127.0.0.1")
	first, err := listenProbe(netip.AddrPortFrom(loopback, 0), false)
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	if _, err := listenProbe(netip.AddrPortFrom(loopback, first.port()), false); !PortInUse(describe(err)) {
		t.Errorf("the second agent gets %q", describe(err))
	}
	synctest.Test(t, func(t *testing.T) {
		for collisions, want := range map[int]int{0: 1, 2: 3, 100: 9} {
			runs := 0
			RetryCollisions(t.Context(), func() bool {
				runs++
				return runs <= collisions
			})
			if runs != want {
				t.Errorf("%d collisions: %d runs, want %d", collisions, runs, want)
			}
		}
	})
}
