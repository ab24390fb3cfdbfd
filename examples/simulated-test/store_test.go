package simulated

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshtest"
	"github.com/planetmesh/planetmesh/planet"
)

var seeds = flag.Int("seeds", 1, "how many seeds TestStoreIsLinearizable tries")

// The clients share a few keys, so that their operations overlap. Other keys are rarely overwritten, so that a lost write shows.
const hotKeys, keys = 2, 12

// Each replica has a client, and all of them crash, stop and are partitioned at random.
func TestStoreIsLinearizable(t *testing.T) {
	cities, err := planet.Load("planet.json")
	if err != nil {
		t.Fatal(err)
	}
	meshtest.RunSeeds(t, meshtest.Options{Planet: cities}, *seeds, func(t *testing.T, p *meshtest.Planet) {
		var h history
		members := p.Members()
		for i, name := range members {
			others := slices.Delete(slices.Clone(members), i, i+1)
			random := rand.New(rand.NewPCG(p.Seed(), uint64(i)))
			p.Go(name, func(ctx context.Context, m *meshtest.Member) error {
				replica, err := Open(m.Gateway, m.Disk, others)
				if err != nil {
					return err
				}
				defer replica.Close()
				runClient(ctx, replica, random, &h)
				return nil
			})
		}
		p.InjectFaults(3*time.Minute, nil)

		time.Sleep(10 * time.Second)
		before := h.succeeded()
		time.Sleep(10 * time.Second)
		if h.succeeded() == before {
			t.Error("no operation succeeds after the faults have ended")
		}
		t.Logf("%d operations have succeeded", h.succeeded())
		if err := h.check(); err != nil {
			t.Error(err)
		}
	})
}

// runClient reads and writes until ctx ends. After its start, it first reads all keys.
func runClient(ctx context.Context, replica *Replica, random *rand.Rand, h *history) {
	get := func(key string) {
		op := h.begin(key, false)
		value, err := replica.Get(ctx, key)
		h.end(op, value, err)
	}
	order := random.Perm(keys)
	for ctx.Err() == nil {
		key := fmt.Sprint("key", random.IntN([]int{hotKeys, keys}[random.IntN(2)]))
		switch {
		case len(order) > 0:
			get(fmt.Sprint("key", order[0]))
			order = order[1:]
		case random.IntN(2) == 0:
			get(key)
		default:
			op := h.begin(key, true)
			h.end(op, op.value, replica.Put(ctx, key, op.value))
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Duration(random.Int64N(int64(300 * time.Millisecond)))):
		}
	}
}
