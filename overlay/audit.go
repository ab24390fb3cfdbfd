package overlay

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

const fileAudit = "audit"

// auditKept is how many events of each kind are kept, so that a flood of one pushes out no
// other.
const (
	auditKept = 300
	auditText = 300 // characters
	// auditQuiet is the least time between two refusals that are noted, once auditBurst were within it.
	auditQuiet, auditBurst = time.Minute, 20
)

// audit keeps the decisions of trust. The zero value stores nothing.
type audit struct {
	store Store
	noted func()

	mu      sync.Mutex // guards all below
	events  []Event
	unsaved bool
}

func (k EventKind) ofTrust() bool {
	switch k {
	case EventPeerUp, EventPeerDown, EventPathChanged, EventPeerRestart, EventRouteAdded, EventRouteRemoved, EventRouteMoved:
		return false
	}
	return true
}

func (a *audit) note(e Event) {
	if !e.Kind.ofTrust() {
		return
	}
	e.Text = fmt.Sprintf("%.*s", auditText, e.Text)
	a.mu.Lock()
	defer a.mu.Unlock()
	kept, recent, oldest := 0, 0, 0
	for i, before := range slices.Backward(a.events) {
		if before.Kind != e.Kind {
			continue
		}
		kept, oldest = kept+1, i
		if age := e.Time.Sub(before.Time).Abs(); e.Kind == EventRefused && age < time.Hour {
			if age < auditQuiet {
				recent++
			}
			if before.Time = e.Time; before == e || recent >= auditBurst { // counters have them all
				return
			}
		}
	}
	if kept >= auditKept {
		a.events = slices.Delete(a.events, oldest, oldest+1)
	}
	a.events, a.unsaved = append(a.events, e), true
	if a.noted != nil {
		a.noted()
	}
}

func (a *audit) since(t time.Time) []Event {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.DeleteFunc(append([]Event{}, a.events...), func(e Event) bool { return e.Time.Before(t) })
}

func (a *audit) setUnsaved(unsaved bool) (was bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	was, a.unsaved = a.unsaved, unsaved
	return was
}

func (a *audit) save() error {
	if !a.setUnsaved(false) {
		return nil
	}
	err := saveJSON(a.store, fileAudit, a.since(time.Time{}))
	if err != nil {
		a.setUnsaved(true)
	}
	return err
}

// openAudit goes on with that of the runs before. One that is damaged keeps no gateway from starting.
func (b *board) openAudit(store Store, noted func()) {
	a := &b.events.audit
	a.store, a.noted = store, noted
	if err := loadJSON(store, fileAudit, &a.events); err != nil {
		a.events = nil
		b.warn("audit", fmt.Sprintf("earlier events are lost: %v", err))
	}
}

// decided notes a decision of trust in the audit alone: watchers hear of what follows from it.
func (b *board) decided(kind EventKind, gateway, site, format string, args ...any) {
	b.events.audit.note(Event{Time: b.events.now(), Kind: kind, Gateway: gateway, Site: site, Text: fmt.Sprintf(format, args...)})
}

// refused notes what was not believed.
func (b *board) refused(gateway, format string, args ...any) {
	b.decided(EventRefused, gateway, "", format, args...)
}

// floods are counters of streams and gossip, which drop too much to note each.
var floods = [...]struct{ counter, what string }{
	{"refused_source", "handshakes from addresses that begin too many"},
	{"refused_pending", "handshakes while too many were under way"},
	{"dropped_source", "messages of gossip in the name of another"},
}

// noteFloods notes by how much they have grown.
func (b *board) noteFloods(noted, streams, gossip map[string]uint64) {
	for _, f := range floods {
		if n := streams[f.counter] + gossip[f.counter]; n > noted[f.counter] {
			b.refused("", "%d %s", n-noted[f.counter], f.what)
			noted[f.counter] = n
		}
	}
}
