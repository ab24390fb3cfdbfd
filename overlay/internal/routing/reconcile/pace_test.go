package reconcile

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestPauseGrowsWithTheDurationOfAPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const gateways = 20
		for took, want := range map[time.Duration]time.Duration{0: 0, 3 * time.Second: 6 * time.Second, time.Minute: maxRest} {
			began := time.Now()
			newPace().wait(t.Context(), gateways, 0, took)
			if got := time.Since(began) - gateways*pausePerGateway; got != want {
				t.Errorf("after a pass of %v, the pause grows by %v, want %v", took, got, want)
			}
		}
	})
}
