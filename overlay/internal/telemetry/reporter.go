// Package telemetry collects what a gateway tells its operator: log, counters, warnings, events and the audit log.
package telemetry

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/state"
)

// Reporter receives the telemetry of all components. No method blocks or calls back, so any may be called under a lock.
type Reporter struct {
	Log *slog.Logger

	now   func() time.Time
	audit audit

	mu       sync.Mutex        // guards all below
	counters map[string]uint64 // refusals and drops, by reason
	warnings map[string]string // by cause
	watchers map[*watcher]struct{}
	closed   bool
}

// New returns a Reporter that continues the audit log in store. A damaged audit log is a warning, not an error.
func New(log *slog.Logger, now func() time.Time, store state.Store) *Reporter {
	r := &Reporter{
		Log: log, now: now, audit: audit{store: store, dirty: loop.NewTrigger()},
		counters: map[string]uint64{counterLost: 0}, warnings: make(map[string]string), watchers: make(map[*watcher]struct{}),
	}
	if err := state.LoadJSON(store, fileAudit, &r.audit.events); err != nil {
		r.audit.events = nil
		r.Warn("audit", fmt.Sprintf("earlier events are lost: %v", err))
	}
	return r
}

// Count increments a counter of the status. Counter names are stable.
func (r *Reporter) Count(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counters[name]++
}

// Warn sets the status warning for a cause and logs it if it is new. An empty text clears it.
func (r *Reporter) Warn(cause, text string) {
	text = strings.ReplaceAll(text, "\n", "; ") // a warning is one line, also for errors.Join
	r.mu.Lock()
	old := r.warnings[cause]
	if text == "" {
		delete(r.warnings, cause)
	} else {
		r.warnings[cause] = text
	}
	r.mu.Unlock()
	if text != "" && text != old {
		r.Log.Warn("degraded", "cause", cause, "err", text)
	}
}

// WarnIf sets the warning "effect: err" for a cause, or clears it if err is nil.
func (r *Reporter) WarnIf(cause, effect string, err error) {
	text := ""
	if err != nil {
		text = effect + ": " + err.Error()
	}
	r.Warn(cause, text)
}

// Counters returns a copy of the counters.
func (r *Reporter) Counters() map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.counters)
}

// Warnings returns the current warnings, sorted by cause.
func (r *Reporter) Warnings() (warnings []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, cause := range slices.Sorted(maps.Keys(r.warnings)) {
		warnings = append(warnings, r.warnings[cause])
	}
	return warnings
}
