package core_test

import (
	"bytes"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// flash is a store that counts its writes.
type flash struct {
	core.Store
	writes atomic.Int64
}

func (s *flash) Save(name string, b []byte) error {
	s.writes.Add(1)
	return s.Store.Save(name, b)
}

func TestRestartingPeerCausesFewWritesAndDelaysNoNewMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 3, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
		defer w.stop()
		disk := &flash{Store: w.stores[0]}
		w.reopen(0, func(c *core.Config) { c.Store = disk })
		w.start(1)
		restartPeer := func(times int) {
			for range times {
				w.restart(1)
				time.Sleep(state.CacheInterval / 20) // virtual
			}
		}
		restartPeer(2 * state.CacheBurst)
		disk.writes.Store(0)
		restartPeer(20)
		const caches = 3 // records, peers and time
		if got := disk.writes.Load(); got != caches {
			t.Errorf("%d files were written in %v, want %d", got, state.CacheInterval, caches)
		}

		before := mustLoad(t, w.stores[0], state.FileRecords)
		w.start(2)
		w.until(5*time.Second, "the new member is stored", func() bool {
			return len(mustLoad(t, w.stores[0], state.FileRecords)) > len(before)*5/4
		})

		time.Sleep(10 * state.SavePause) // virtual; the write of the new member's endpoint would store the next record too
		restartPeer(1)
		before = mustLoad(t, w.stores[0], state.FileRecords)
		w.must(w.meshes[0].Close())
		if bytes.Equal(before, mustLoad(t, w.stores[0], state.FileRecords)) {
			t.Error("the last record of the peer was not stored at the stop")
		}
	})
}
