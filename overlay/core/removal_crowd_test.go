//go:build crowd

package core_test

import (
	"flag"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

var removalSeeds = flag.Uint64("seeds", 100, "meshes in which a gateway is removed")

func TestRemovalReachesAHundredGateways(t *testing.T) {
	const n = 101
	var took []time.Duration // until the last one knows
	for seed := range *removalSeeds {
		synctest.Test(t, func(t *testing.T) {
			w := overlaytest.NewWorld(t, overlaytest.WorldOptions{Gateways: n, Seed: seed + 1, Network: overlaytest.Options{Seed: seed + 1}})
			defer w.Stop() // a route goes that nobody has withdrawn
			w.SetDefault(overlaytest.Link{Delay: 100 * time.Millisecond, Loss: 0.01})
			w.StartAll()
			w.MustConverge(time.Minute)
			victim := w.Gateway(1 + rand.New(rand.NewPCG(seed, 0)).IntN(n-1))
			began := time.Now() // Remove returns only when a peer has the revocation
			issuer, err := w.Gateway(0).Mesh().Issuer()
			if err == nil {
				_, err = issuer.Remove(victim.Site)
			}
			if err != nil {
				t.Fatal(err)
			}
			for _, g := range w.Gateways() {
				for g != victim && time.Since(began) < time.Minute &&
					!slices.ContainsFunc(g.Mesh().Trust().Events(began), func(e core.Event) bool { return e.Kind == core.EventRemoved }) {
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
