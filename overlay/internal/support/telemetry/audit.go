package telemetry

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const fileAudit = "audit"

const (
	auditKept = 300 // how many events of each kind are kept, so that a flood of one kind evicts no other kind
	auditText = 300 // the longest text of an event, in characters
	// At most auditBurst refusals are logged within auditWindow. The counters have all of them.
	auditWindow, auditBurst = time.Minute, 20
)

// audit is the persistent log of trust decisions. It lives in memory, and a state.Saver writes it to the store in the
// background. A peer can cause any number of refusals, and must not be able to evict other events or to cause constant
// writes. So each kind of event has its own quota, and refusals are deduplicated, rate-limited and written less often.
type audit struct {
	store meshtypes.Store
	dirty loop.Trigger // asks the Saver for a prompt write
	stale loop.Trigger // asks for a rate-limited write; fired for refusals, of which a peer can cause many

	mu      sync.Mutex        // guards all below
	events  []meshtypes.Event // oldest first
	unsaved bool              // events has changed since the last write
}

// Audit adds a trust decision to the audit log. Watchers do not receive the event; they see the effects of the decision.
func (r *Reporter) Audit(kind meshtypes.EventKind, gateway, site, format string, args ...any) {
	r.AuditEvents(meshtypes.Event{Kind: kind, Gateway: gateway, Site: site, Text: fmt.Sprintf(format, args...)})
}

// AuditEvents is Audit for prepared events, which get the current time.
func (r *Reporter) AuditEvents(events ...meshtypes.Event) {
	for _, e := range events {
		e.Time = r.now()
		r.record(e)
	}
}

// record offers an event to the audit log. A kept event also goes to r.Log, which outlasts a restore of the state.
func (r *Reporter) record(e meshtypes.Event) {
	e.Text = fmt.Sprintf("%.*s", auditText, e.Text)
	if !r.audit.add(e) {
		return
	}
	log := r.Log
	if e.Prefix.IsValid() {
		log = log.With("route", e.Prefix)
	}
	log.Info("audit", "kind", string(e.Kind), "peer", e.Gateway, "site", e.Site, "text", e.Text)
}

// Refuse logs in the audit log that something from a gateway was refused. gateway may be empty.
func (r *Reporter) Refuse(gateway, format string, args ...any) {
	r.Audit(meshtypes.EventRefused, gateway, "", format, args...)
}

// AuditSince returns the audit log from a time on.
func (r *Reporter) AuditSince(t time.Time) []meshtypes.Event {
	r.audit.mu.Lock()
	defer r.audit.mu.Unlock()
	return slices.DeleteFunc(append([]meshtypes.Event{}, r.audit.events...), func(e meshtypes.Event) bool { return e.Time.Before(t) })
}

// AuditSaver returns the Saver that stores the audit log. The audit log has its own Saver, so that the pause after
// writing an event does not delay the writing of gateway records.
func (r *Reporter) AuditSaver() state.Saver {
	return state.Saver{
		Dirty: r.audit.dirty, Stale: r.audit.stale, Save: r.saveAudit, Pause: func() time.Duration { return state.SavePause },
		Report: func(err error) { r.WarnIf(check.SaveAudit, "events are not stored", err) },
	}
}

// saveAudit writes the audit log if it has changed. After a failure, the log still counts as changed.
func (r *Reporter) saveAudit() error {
	if !r.audit.setUnsaved(false) {
		return nil
	}
	err := state.SaveJSON(r.audit.store, fileAudit, r.AuditSince(time.Time{}))
	if err != nil {
		r.audit.setUnsaved(true)
	}
	return err
}

// setUnsaved sets a.unsaved, and returns the previous value.
func (a *audit) setUnsaved(unsaved bool) (was bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	was, a.unsaved = a.unsaved, unsaved
	return was
}

// add appends an event, and reports whether the audit log keeps it. The log keeps no events about connectivity, and
// suppresses repeated refusals. If the log has auditKept events of that kind, add evicts the oldest of them.
func (a *audit) add(e meshtypes.Event) bool {
	switch e.Kind {
	case meshtypes.EventPeerUp, meshtypes.EventPeerDown, meshtypes.EventPathChanged, meshtypes.EventPeerRestart,
		meshtypes.EventRouteAdded, meshtypes.EventRouteRemoved, meshtypes.EventRouteMoved:
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if e.Kind == meshtypes.EventRefused && a.suppressesLocked(e) {
		return false
	}
	// The loop runs backwards, so oldest ends as the index of the oldest event of that kind.
	sameKind, oldest := 0, 0
	for i, earlier := range slices.Backward(a.events) {
		if earlier.Kind == e.Kind {
			sameKind++
			oldest = i
		}
	}
	if sameKind >= auditKept {
		a.events = slices.Delete(a.events, oldest, oldest+1)
	}
	a.events = append(a.events, e)
	a.unsaved = true
	if e.Kind == meshtypes.EventRefused {
		a.stale.Fire()
	} else {
		a.dirty.Fire()
	}
	return true
}

// suppressesLocked reports whether the log has the same refusal within an hour, or auditBurst refusals within auditWindow.
func (a *audit) suppressesLocked(refusal meshtypes.Event) bool {
	recent := 0
	for _, earlier := range slices.Backward(a.events) {
		if earlier.Kind != meshtypes.EventRefused {
			continue
		}
		age := refusal.Time.Sub(earlier.Time).Abs()
		if age >= time.Hour {
			continue
		}
		if age < auditWindow {
			recent++
		}
		earlier.Time = refusal.Time // the comparison ignores the time
		if earlier == refusal || recent >= auditBurst {
			return true
		}
	}
	return false
}

// floods lists the drops that are too frequent to audit one by one. Each has a counter in the component for streams
// between gateways, or in the gossip component.
var floods = [...]struct{ counter, what string }{
	{"refused_source", "handshakes from addresses that begin too many"},
	{"refused_pending", "handshakes while too many were under way"},
	{"dropped_source", "gossip messages with a spoofed sender"},
}

// AuditFloods logs one refusal for each counter in floods that has grown since its value in last, and updates last.
// streams and gossip are the current counters of those two components.
func (r *Reporter) AuditFloods(last, streams, gossip map[string]uint64) {
	for _, f := range floods {
		if n := streams[f.counter] + gossip[f.counter]; n > last[f.counter] {
			r.Refuse("", "%d %s", n-last[f.counter], f.what)
			last[f.counter] = n
		}
	}
}
