package sidecar

import (
	"context"
	"slices"
	"time"
)

const (
	tick = 250 * time.Millisecond
	// maxGap is the longest time between two ticks of a sidecar that has not stood still. A CPU limit delays a tick by
	// at most one CFS period of 100 ms.
	maxGap = 2 * tick
)

// watchForStalls journals the periods in which the sidecar ran, until the run or ctx ends. The runner treats all other
// time as a stall, whatever the cause: a paused virtual machine, a suspended laptop, or a sidecar that was killed.
func (v volumes) watchForStalls(ctx context.Context, after func(time.Duration) <-chan time.Time) error {
	// Round(0) selects the wall clock. Samples have its time, and the monotonic clock stands still in a suspended machine.
	since := time.Now().Round(0) // the start of the current period
	for last := since; ; {
		select {
		case <-after(tick):
		case <-ctx.Done():
		}
		// The control is read first, so that a stall before the end of the run is always before now.
		c, _ := v.control()
		now := time.Now().Round(0)
		if now.Sub(last) > maxGap {
			if err := v.journal(Entry{Time: last, Awake: &Awake{Since: since}}); err != nil {
				return err
			}
			since = now
		}
		if c.Stop || ctx.Err() != nil {
			return v.journal(Entry{Time: now, Awake: &Awake{Since: since, ToEnd: c.Stop}})
		}
		last = now
	}
}

// noteStall journals the time since its last call, if the supervisor has stood still, as in a frozen container.
func (s *supervisor) noteStall() {
	now := time.Now()
	if gap := now.Sub(s.awakeAt); !s.awakeAt.IsZero() && gap > interval+maxGap {
		s.note(Entry{Stalled: gap - interval})
	}
	s.awakeAt = now
}

// noteStoppedProcess journals the last second as a stall, if a process of the program is stopped without an order.
func (s *supervisor) noteStoppedProcess() {
	if !s.paused && slices.ContainsFunc(s.processes(), process.stopped) {
		s.note(Entry{Stalled: time.Second})
	}
}
