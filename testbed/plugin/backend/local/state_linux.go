package local

import (
	"context"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// state is a mutex for values whose changes other goroutines watch. The zero value is ready for use.
type state struct {
	sync.Mutex
	changed chan struct{} // closed by the next change; nil without watchers
}

// change calls f under the lock, and wakes the watchers.
func (s *state) change(f func()) {
	s.Lock()
	defer s.Unlock()
	f()
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// watch calls f without the lock, at once and after changes, until ctx ends. Changes in quick succession cause one call.
func (s *state) watch(ctx context.Context, f func()) error {
	for {
		s.Lock()
		if s.changed == nil {
			s.changed = make(chan struct{})
		}
		changed := s.changed
		s.Unlock()
		f()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		if sleep.For(ctx, 20*time.Millisecond) != nil {
			return context.Cause(ctx)
		}
	}
}
