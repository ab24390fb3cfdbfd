//go:build crowd

package overlay_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

var removalSeeds = flag.Uint64("seeds", 100, "meshes in which a gateway is removed")

func TestRemovalReachesAHundredGateways(t *testing.T) {
	const n = 101
	var took []time.Duration // until the last one knows
	for seed := range *removalSeeds {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, n, overlaytest.Options{Seed: seed + 1, Link: overlaytest.Link{Delay: 100 * time.Millisecond, Loss: 0.01}})
			defer w.stop()
			for i := 1; i < n; i++ {
				w.start(i)
			}
			time.Sleep(20 * time.Second) // virtual
			w.mustConverge(n, time.Minute)
			victim, issuer := 1+rand.New(rand.NewPCG(seed, 0)).IntN(n-1), w.issuer(0)
			began := time.Now()
			_, err := issuer.Remove(fmt.Sprint("site", victim))
			w.must(err)
			for i := range n {
				for i != victim && !w.audited(i, overlay.EventRemoved, "") && time.Since(began) < time.Minute {
					time.Sleep(10 * time.Millisecond) // virtual
				}
			}
			took = append(took, time.Since(began))
			t.Log("seed", seed+1, time.Since(began))
		})
	}
	slices.Sort(took)
	p99 := took[(len(took)*99+99)/100-1]
	if t.Logf("%d seeds: p50 %v, p99 %v, longest %v", len(took), took[len(took)/2], p99, slices.Max(took)); p99 > 5*time.Second {
		t.Error("want 5 s of virtual time")
	}
}
