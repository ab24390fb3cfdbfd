package state

import (
	"context"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// SavePause is the usual minimum time between two writes of a Saver.
const SavePause = time.Second

// These constants spare the flash of a router. A Saver writes for Stale once in CacheInterval. After a quiet time,
// the first CacheBurst writes do not wait.
const (
	CacheInterval = 5 * time.Minute
	CacheBurst    = 8
)

// Saver writes state in the background and retries until the write succeeds. It writes the first change of a burst
// at once, because a gateway that is killed right after it has met its peers must find them again.
type Saver struct {
	Dirty  loop.Trigger         // fired when the disk is out of date
	Stale  loop.Trigger         // like Dirty, for a change that a crash may lose, and whose writes are rate-limited; may be nil
	Save   func() error         // writes the state
	Pause  func() time.Duration // returns the minimum time between two writes
	Report func(error)          // receives the result of each write
}

// Run writes until ctx ends. The caller then saves the last changes.
func (s Saver) Run(ctx context.Context) error {
	limit := rate.NewLimiter(rate.Every(CacheInterval), CacheBurst)
	for s.awaitChange(ctx, limit) && loop.Sleep(ctx, loop.Debounce) {
		s.Stale.Clear()
		pause := s.Pause()
		err := s.Save()
		if err != nil {
			pause = loop.Retry
			s.Dirty.Fire()
		}
		s.Report(err)
		loop.Sleep(ctx, pause)
	}
	return nil
}

// awaitChange waits until a write is due, and reports whether ctx is still live. After Dirty, the write is due at once.
// After Stale, it is due when limit allows, or when Dirty fires meanwhile.
func (s Saver) awaitChange(ctx context.Context, limit *rate.Limiter) bool {
	select {
	case <-ctx.Done():
		return false
	case <-s.Dirty:
		return true
	case <-s.Stale:
	}
	turn := limit.Reserve()
	select {
	case <-ctx.Done():
		return false
	case <-s.Dirty:
		turn.Cancel()
	case <-time.After(turn.Delay()):
	}
	return true
}
