package state

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// SavePause is the usual minimum time between two writes of a Saver.
const SavePause = time.Second

// Saver writes state in the background and retries until the write succeeds. It writes the first change of a burst
// at once: a gateway that is killed right after it met its peers must find them again.
type Saver struct {
	Dirty  loop.Trigger // fired when the disk is out of date
	Save   func() error
	Pause  func() time.Duration // between two writes
	Report func(error)          // receives the result of each write
}

// Run writes until ctx ends.
func (s Saver) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.Dirty:
		}
		if !loop.Sleep(ctx, loop.Debounce) {
			return nil
		}
		pause, err := s.Pause(), s.Save()
		if err != nil {
			pause = loop.Retry
			s.Dirty.Fire()
		}
		s.Report(err)
		loop.Sleep(ctx, pause)
	}
}
