package wgfast

import (
	"sync"
	"sync/atomic"
)

// sequencer is a ticket lock: goroutines that decrypt in parallel deliver in the order in which they
// took their tickets. The zero value is ready.
type sequencer struct {
	issued  atomic.Uint64 // the next ticket to hand out
	serving atomic.Uint64 // the ticket whose holder may enter; written under mu

	mu      sync.Mutex
	changed sync.Cond // signalled when serving advances
}

// ticket returns the next ticket. The caller must call enter with the ticket, and then leave.
func (s *sequencer) ticket() uint64 { return s.issued.Add(1) - 1 }

// enter waits until the holders of all earlier tickets have left.
func (s *sequencer) enter(ticket uint64) {
	if s.serving.Load() == ticket {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.changed.L == nil {
		s.changed.L = &s.mu
	}
	for s.serving.Load() != ticket {
		s.changed.Wait()
	}
}

// leave lets the holder of the next ticket enter.
func (s *sequencer) leave() {
	s.mu.Lock()
	s.serving.Add(1)
	s.mu.Unlock()
	s.changed.Broadcast()
}
