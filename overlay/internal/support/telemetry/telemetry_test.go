package telemetry

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func newReporter(store *statetest.Store) *Reporter {
	return New(slog.New(slog.DiscardHandler), time.Now, store)
}

func TestFloodOfRefusalsEvictsNoDecisionFromTheAuditLog(t *testing.T) {
	r, began := newReporter(new(statetest.Store)), time.Now()
	r.Emit(Event{Time: began, Kind: Removed})
	for i := range 2000 {
		r.Emit(Event{Time: began.Add(time.Duration(i) * time.Second), Kind: Refused, Text: fmt.Sprint(i, strings.Repeat("x", 2*auditText))})
	}
	if all := r.AuditSince(began); len(all) != 1+auditKept || all[0].Kind != Removed || len(all[1].Text) != auditText {
		t.Errorf("%d events, the first: %+v", len(all), all[:2])
	}
	if got := len(r.AuditSince(began.Add(1940 * time.Second))); got != auditBurst {
		t.Errorf("%d refusals in the last minute, want %d", got, auditBurst)
	}
}

func TestAuditLogSurvivesAFullDiskAndARestart(t *testing.T) {
	store := new(statetest.Store)
	r := newReporter(store)
	r.Audit(Ticket, "gw", "one", "made")
	r.Emit(Event{Kind: PeerUp})
	store.Full.Store(true)
	if r.AuditSaver().Save() == nil {
		t.Error("saved on a full disk")
	}
	store.Full.Store(false)
	if err := r.AuditSaver().Save(); err != nil {
		t.Fatal(err)
	}
	if got := newReporter(store).AuditSince(time.Time{}); len(got) != 1 || got[0].Kind != Ticket {
		t.Errorf("after a restart: %+v, want the ticket alone", got)
	}
}

func TestSlowWatcherLosesEventsAndIsCounted(t *testing.T) {
	r := newReporter(new(statetest.Store))
	kinds := Watch(t.Context(), r, func(e Event) Kind { return e.Kind })
	for range watchBuffer + 3 {
		r.Emit(Event{Kind: PeerUp})
	}
	r.Close()
	received := 0
	for range kinds {
		received++
	}
	if lost := r.Counters()[counterLost]; received != watchBuffer || lost != 3 {
		t.Errorf("received %d and lost %d, want %d and 3", received, lost, watchBuffer)
	}
}

func TestWarningOfJoinedErrorsIsOneLine(t *testing.T) {
	r := newReporter(new(statetest.Store))
	r.WarnIf(check.Save, "not stored", errors.Join(errors.New("a"), errors.New("b")))
	if got := r.Warnings(); !slices.Equal(got, []string{"not stored: a; b"}) {
		t.Errorf("got %q", got)
	}
}
