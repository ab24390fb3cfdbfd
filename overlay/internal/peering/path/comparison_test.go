package path

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

func TestPathThatLosesOnlyLongPacketsIsAvoidedUntilItRecovers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, _ := apart(t)
		var long uint32
		a.prober.mu.Lock()
		a.prober.cfg.MTUSizes = []int{1232, 1452}
		a.prober.cfg.Long = func(trust.GatewayID) uint32 { long++; return long }
		a.prober.mu.Unlock()
		random := rand.New(rand.NewPCG(1, 2))
		// send reports traffic for some seconds, and returns in how many of them the direct path was in use.
		send := func(seconds int, loss float64) (direct int) {
			n.mu.Lock()
			n.loses, n.tooLong = nil, func(size int) bool { return size > 600 && random.Float64() < loss }
			n.mu.Unlock()
			for range seconds {
				a.prober.Active(b.id, 1e6)
				a.prober.Measure(b.id)
				if pass(time.Second); a.path(b).Via.IsDirect() {
					direct++
				}
			}
			return direct
		}
		send(60, 0)
		if send(30, 0) != 30 || a.prober.Counters().Comparisons != 0 {
			t.Fatal("a path without loss is compared or avoided")
		}
		send(90, 0.4)
		if direct := send(300, 0.4); direct != 0 {
			t.Errorf("the lossy path was used for %d of 300 s", direct)
		}
		send(300, 0)
		if direct := send(30, 0); direct != 30 {
			t.Errorf("the recovered path was used for %d of 30 s", direct)
		}
	})
}
