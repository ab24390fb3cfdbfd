package telemetry

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

const fileAudit = "audit"

const (
	auditKept = 300 // events of each kind, so that a flood of one kind evicts no other
	auditText = 300 // characters
	// At most auditBurst refusals are logged within auditWindow. The counters have all of them.
	auditWindow, auditBurst = time.Minute, 20
)

// audit is the persistent log of trust decisions.
type audit struct {
	store state.Store
	dirty loop.Trigger
	stale loop.Trigger // fired for a refusal, of which a peer can cause many

	mu      sync.Mutex // guards all below
	events  []Event
	unsaved bool
}

// Audit logs a trust decision. Watchers are not sent it; they see its effects.
func (r *Reporter) Audit(kind Kind, gateway, site, format string, args ...any) {
	r.record(Event{Time: r.now(), Kind: kind, Gateway: gateway, Site: site, Text: fmt.Sprintf(format, args...)})
}

// record adds an event to the audit log. The event also goes to the log, which outlasts a restore of the state.
func (r *Reporter) record(e Event) {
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
	r.Audit(Refused, gateway, "", format, args...)
}

// AuditSince returns the audit log from a time on.
func (r *Reporter) AuditSince(t time.Time) []Event {
	r.audit.mu.Lock()
	defer r.audit.mu.Unlock()
	return slices.DeleteFunc(append([]Event{}, r.audit.events...), func(e Event) bool { return e.Time.Before(t) })
}

// AuditSaver stores the audit log. It has a loop of its own, so that no record waits for the pause after an event.
func (r *Reporter) AuditSaver() state.Saver {
	return state.Saver{
		Dirty: r.audit.dirty, Stale: r.audit.stale, Save: r.saveAudit, Pause: func() time.Duration { return state.SavePause },
		Report: func(err error) { r.WarnIf("save audit", "events are not stored", err) },
	}
}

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

func (a *audit) setUnsaved(unsaved bool) (was bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	was, a.unsaved = a.unsaved, unsaved
	return was
}

// add reports whether the audit log keeps the event.
func (a *audit) add(e Event) bool {
	switch e.Kind {
	case PeerUp, PeerDown, PathChanged, PeerRestart, RouteAdded, RouteRemoved, RouteMoved:
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	kept, recent, oldest := 0, 0, 0
	for i, before := range slices.Backward(a.events) {
		if before.Kind != e.Kind {
			continue
		}
		kept, oldest = kept+1, i
		if age := e.Time.Sub(before.Time).Abs(); e.Kind == Refused && age < time.Hour {
			if age < auditWindow {
				recent++
			}
			if before.Time = e.Time; before == e || recent >= auditBurst {
				return false
			}
		}
	}
	if kept >= auditKept {
		a.events = slices.Delete(a.events, oldest, oldest+1)
	}
	a.events, a.unsaved = append(a.events, e), true
	if e.Kind == Refused {
		a.stale.Fire()
	} else {
		a.dirty.Fire()
	}
	return true
}

// floods are the counters of streams and gossip for drops that are too frequent to audit one by one.
var floods = [...]struct{ counter, what string }{
	{"refused_source", "handshakes from addresses that begin too many"},
	{"refused_pending", "handshakes while too many were under way"},
	{"dropped_source", "gossip messages with a spoofed sender"},
}

// AuditFloods logs by how much those counters have grown since the values in last, and updates last.
func (r *Reporter) AuditFloods(last, streams, gossip map[string]uint64) {
	for _, f := range floods {
		if n := streams[f.counter] + gossip[f.counter]; n > last[f.counter] {
			r.Refuse("", "%d %s", n-last[f.counter], f.what)
			last[f.counter] = n
		}
	}
}
