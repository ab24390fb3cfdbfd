// Package telemetry collects what a gateway tells its operator: log, counters, warnings, events and the audit log.
//
//   - A finding is a condition that lasts until its component clears it. It is a warning, or a note if it is not known to
//     break anything. Findings are stored by cause, a key that the component chooses, such as "save audit".
//   - An event happens once, such as a peer that goes down. Watchers receive events as they happen.
//   - The audit log stores the events about trust, such as a refused certificate, across restarts.
package telemetry

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Reporter receives the telemetry of all components. No method blocks or calls back, so any may be called under a lock.
type Reporter struct {
	Log *slog.Logger

	now   func() time.Time
	audit audit

	mu           sync.Mutex                   // guards all below
	counters     map[string]uint64            // refusals and drops, by reason
	findings     map[string][]finding.Finding // by cause
	acknowledged []string                     // see Acknowledge
	watchers     map[*watcher]struct{}
	closed       bool
}

// New returns a Reporter that continues the audit log in store. A damaged audit log is a warning, not an error.
func New(log *slog.Logger, now func() time.Time, store state.Store) *Reporter {
	r := &Reporter{
		Log: log, now: now, audit: audit{store: store, dirty: loop.NewTrigger(), stale: loop.NewTrigger()},
		counters: map[string]uint64{counterLost: 0}, findings: make(map[string][]finding.Finding), watchers: make(map[*watcher]struct{}),
	}
	if err := state.LoadJSON(store, fileAudit, &r.audit.events); err != nil {
		r.audit.events = nil
		r.Warn("audit", fmt.Sprintf("earlier events are lost: %v", err))
	}
	return r
}

// Count increments a counter of the status. Counter names are stable.
func (r *Reporter) Count(name string) { r.Add(name, 1) }

// Add adds n to a counter.
func (r *Reporter) Add(name string, n uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counters[name] += n
}

// Set replaces the findings of a cause, and logs the new warnings among them. Without findings, it clears the cause.
//
// A cause may name a peer after a "/". Set fills in each finding's Check, the stable name under which operators see the
// finding. Check is the part of the cause before the "/", with "-" in place of spaces: "save audit" gives "save-audit".
func (r *Reporter) Set(cause string, findings ...finding.Finding) {
	check, _, _ := strings.Cut(strings.ReplaceAll(cause, " ", "-"), "/")
	findings = slices.Clone(findings)
	for i, f := range findings {
		findings[i].Check = check
		findings[i].Cause = strings.ReplaceAll(f.Cause, "\n", "; ") // one line, also for errors.Join
	}
	r.mu.Lock()
	old := r.findings[cause]
	if len(findings) == 0 {
		delete(r.findings, cause)
	} else {
		r.findings[cause] = findings
	}
	r.mu.Unlock()
	for _, f := range findings {
		if !f.Note && !slices.Contains(old, f) {
			r.Log.Warn("degraded", "cause", cause, "err", f.String())
		}
	}
}

// Warn sets a single warning for a cause, with a text and no advice on a fix. An empty text clears the cause.
func (r *Reporter) Warn(cause, text string) {
	if text == "" {
		r.Set(cause)
		return
	}
	r.Set(cause, finding.Finding{Cause: text})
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

// Acknowledge replaces the list of findings that the operator has accepted. Findings returns a matching warning as a note;
// see finding.Finding.Acknowledged.
func (r *Reporter) Acknowledge(acknowledgements []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.acknowledged = slices.Clone(acknowledgements)
}

// Findings returns the current warnings and notes, sorted by cause.
func (r *Reporter) Findings() (findings []finding.Finding) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, cause := range slices.Sorted(maps.Keys(r.findings)) {
		for _, f := range r.findings[cause] {
			findings = append(findings, f.Acknowledged(r.acknowledged))
		}
	}
	return findings
}

// Warnings returns a line for each current finding that is not a note.
func (r *Reporter) Warnings() (warnings []string) {
	for _, f := range r.Findings() {
		if !f.Note {
			warnings = append(warnings, f.String())
		}
	}
	return warnings
}
