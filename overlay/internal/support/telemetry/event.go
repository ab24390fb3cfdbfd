package telemetry

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// watchBuffer is how many events a slow watcher may lag behind: about what the restart of 200 gateways causes.
const watchBuffer = 256

// counterLost counts the events that slow watchers lost.
const counterLost = "events.lost"

// Emit sends an event to all watchers, and offers it to the audit log, which keeps only events about trust.
// Emit sets the event's time if that is zero.
func (r *Reporter) Emit(e meshtypes.Event) {
	if e.Time.IsZero() {
		e.Time = r.now()
	}
	r.record(e)
	r.mu.Lock()
	defer r.mu.Unlock()
	for w := range r.watchers {
		select {
		case w <- e:
		default:
			r.counters[counterLost]++
		}
	}
}

// Watch returns a channel with all later events. The channel is closed when ctx ends or r is closed.
// A reader that falls behind loses events; Emit never waits for it.
func (r *Reporter) Watch(ctx context.Context) <-chan meshtypes.Event {
	c := make(chan meshtypes.Event, watchBuffer)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		close(c)
		return c
	}
	r.watchers[c] = struct{}{}
	context.AfterFunc(ctx, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if _, ok := r.watchers[c]; ok { // otherwise Reporter.Close has closed the channel already
			delete(r.watchers, c)
			close(c)
		}
	})
	return c
}

// Close closes the channels of all watchers.
func (r *Reporter) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	for w := range r.watchers {
		close(w)
	}
	clear(r.watchers)
}
