package telemetry

import (
	"context"
	"net/netip"
	"time"
)

// Kind says what an event is about. The public type overlay.EventKind has the same values, and documents each value.
type Kind string

// Kinds of events about connectivity.
const (
	PeerUp       Kind = "peer-up"
	PeerDown     Kind = "peer-down"
	PathChanged  Kind = "path-changed"
	PeerRestart  Kind = "peer-restart"
	RouteAdded   Kind = "route-added"
	RouteRemoved Kind = "route-removed"
	RouteMoved   Kind = "route-moved"
)

// Kinds of events about trust, which the audit log keeps.
const (
	Conflict  Kind = "conflict"
	Refused   Kind = "refused"
	Granted   Kind = "granted"
	Redeemed  Kind = "redeemed"
	Removed   Kind = "removed"
	Duplicate Kind = "duplicate"
	Ticket    Kind = "ticket"
	Certified Kind = "certified"
	Issuer    Kind = "issuer"
	Recovered Kind = "recovered"
	Replaced  Kind = "replaced"
	Policy    Kind = "policy"
	Rotated   Kind = "rotated"
	Authority Kind = "authority"

	Organisation Kind = "organisation"
	Prefix       Kind = "prefix"
	Ephemeral    Kind = "ephemeral"
)

// Event is the internal form of overlay.Event, which documents the fields. Its JSON form is the format of the audit log.
type Event struct {
	Time    time.Time      `json:"time"`
	Kind    Kind           `json:"kind"`
	Gateway string         `json:"gateway,omitempty"`
	Site    string         `json:"site,omitempty"`
	Prefix  netip.Prefix   `json:"prefix,omitzero"`
	Path    netip.AddrPort `json:"path,omitzero"`
	Relay   string         `json:"relay,omitempty"`
	TLS     bool           `json:"tls,omitempty"`
	Text    string         `json:"text,omitempty"`
}

// watchBuffer is how many events a slow watcher may lag behind: about what the restart of 200 gateways causes.
const watchBuffer = 256

// counterLost counts the events that slow watchers lost.
const counterLost = "events.lost"

// watcher is the channel of one call of Watch, without its element type.
type watcher struct {
	send  func(Event) bool // does not block; returns false if the buffer is full
	close func()
}

// Emit sends an event to all watchers, and offers it to the audit log, which keeps only events about trust.
// Emit sets the event's time if that is zero.
func (r *Reporter) Emit(e Event) {
	if e.Time.IsZero() {
		e.Time = r.now()
	}
	r.record(e)
	r.mu.Lock()
	defer r.mu.Unlock()
	for w := range r.watchers {
		if !w.send(e) {
			r.counters[counterLost]++
		}
	}
}

// Watch returns a channel with all later events, each passed through convert. The channel is closed when ctx ends or r is closed.
// A reader that falls behind loses events; Emit never waits for it.
func Watch[E any](ctx context.Context, r *Reporter, convert func(Event) E) <-chan E {
	c := make(chan E, watchBuffer)
	w := &watcher{close: func() { close(c) }, send: func(e Event) bool {
		select {
		case c <- convert(e):
			return true
		default:
			return false
		}
	}}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		close(c)
		return c
	}
	r.watchers[w] = struct{}{}
	context.AfterFunc(ctx, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if _, ok := r.watchers[w]; ok { // otherwise Reporter.Close has closed the channel already
			delete(r.watchers, w)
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
		w.close()
	}
	clear(r.watchers)
}
