// Package telemetry collects what a gateway tells its operator: log, counters, warnings, events and the audit log.
//
//   - A finding is a condition that lasts until its component clears it. It is a warning, or a note if it is not known to
//     break anything. Findings are stored by their check and their Scope.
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

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Reporter receives the telemetry of all components. No method blocks or calls back, so any may be called under a lock.
type Reporter struct {
	Log *slog.Logger

	now   func() time.Time
	audit audit

	mu           sync.Mutex                   // guards all below
	counters     map[string]uint64            // refusals and drops, by reason
	findings     map[string][]finding.Finding // by "CHECK" or "CHECK/SCOPE"
	acknowledged []string                     // see Acknowledge
	watchers     map[chan meshtypes.Event]struct{}
	closed       bool
}

// New returns a Reporter that continues the audit log in store. A damaged audit log is a warning, not an error.
func New(log *slog.Logger, now func() time.Time, store meshtypes.Store) *Reporter {
	r := &Reporter{
		Log: log, now: now, audit: audit{store: store, dirty: loop.NewTrigger(), stale: loop.NewTrigger()},
		counters: map[string]uint64{
			counterLost: 0,
		}, findings: make(map[string][]finding.Finding), watchers: make(map[chan meshtypes.Event]struct{}),
	}
	if err := state.LoadJSON(store, fileAudit, &r.audit.events); err != nil {
		r.audit.events = nil
		r.Warn(check.Audit, fmt.Sprintf("earlier events are lost: %v", err))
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

// Set replaces the findings of a check, and logs the new warnings among them. Without findings, it clears the check.
// It fills in the Check of each finding.
func (r *Reporter) Set(c check.Check, findings ...finding.Finding) { r.Scope("").Set(c, findings...) }

// Warn sets a single warning for a check, with a text and no advice on a fix. An empty text clears the check.
func (r *Reporter) Warn(c check.Check, text string) { r.Scope("").Warn(c, text) }

// WarnIf sets the warning "effect: err" for a check, or clears it if err is nil.
func (r *Reporter) WarnIf(c check.Check, effect string, err error) {
	r.Scope("").WarnIf(c, effect, err)
}

// Scope keeps findings apart from the other findings of the same check, such as those about another peer.
type Scope struct {
	reporter *Reporter
	name     string
}

// Scope returns the scope with a name that the component chooses.
func (r *Reporter) Scope(name string) Scope { return Scope{r, name} }

// Set is Reporter.Set within the scope.
func (s Scope) Set(c check.Check, findings ...finding.Finding) {
	key := strings.TrimSuffix(c.String()+"/"+s.name, "/")
	findings = slices.Clone(findings)
	for i, f := range findings {
		findings[i].Check = c
		findings[i].Cause = strings.ReplaceAll(f.Cause, "\n", "; ") // one line, also for errors.Join
	}
	r := s.reporter
	r.mu.Lock()
	old := r.findings[key]
	if len(findings) == 0 {
		delete(r.findings, key)
	} else {
		r.findings[key] = findings
	}
	r.mu.Unlock()
	for _, f := range findings {
		if !f.Note && !slices.Contains(old, f) {
			r.Log.Warn("degraded", "cause", key, "err", f.String())
		}
	}
}

// Warn is Reporter.Warn within the scope.
func (s Scope) Warn(c check.Check, text string) {
	if text == "" {
		s.Set(c)
		return
	}
	s.Set(c, finding.Finding{Cause: text})
}

// WarnIf is Reporter.WarnIf within the scope.
func (s Scope) WarnIf(c check.Check, effect string, err error) {
	text := ""
	if err != nil {
		text = effect + ": " + err.Error()
	}
	s.Warn(c, text)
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

// Findings returns the current warnings and notes, sorted by check and scope.
func (r *Reporter) Findings() (findings []finding.Finding) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(r.findings)) {
		for _, f := range r.findings[key] {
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
