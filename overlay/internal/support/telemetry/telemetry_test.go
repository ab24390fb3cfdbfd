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
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func newReporter(store *statetest.Store) *Reporter {
	return New(slog.New(slog.DiscardHandler), time.Now, store)
}

func TestFloodOfRefusalsEvictsNoDecisionFromTheAuditLog(t *testing.T) {
	r, began := newReporter(new(statetest.Store)), time.Now()
	r.Emit(meshtypes.Event{Time: began, Kind: meshtypes.EventRemoved})
	for i := range 2000 {
		r.Emit(meshtypes.Event{
			Time: began.Add(time.Duration(i) * time.Second), Kind: meshtypes.EventRefused, Text: fmt.Sprint(i, strings.Repeat("x", 2*auditText)),
		})
	}
	if all := r.AuditSince(began); len(all) != 1+auditKept || all[0].Kind != meshtypes.EventRemoved || len(all[1].Text) != auditText {
		t.Errorf("%d events, the first: %+v", len(all), all[:2])
	}
	if got := len(r.AuditSince(began.Add(1940 * time.Second))); got != auditBurst {
		t.Errorf("%d refusals in the last minute, want %d", got, auditBurst)
	}
}

func TestAuditLogSurvivesAFullDiskAndARestart(t *testing.T) {
	store := new(statetest.Store)
	r := newReporter(store)
	r.Audit(meshtypes.EventTicket, "gw", "one", "made")
	r.Emit(meshtypes.Event{Kind: meshtypes.EventPeerUp})
	store.Full.Store(true)
	if r.AuditSaver().Save() == nil {
		t.Error("saved on a full disk")
	}
	store.Full.Store(false)
	if err := r.AuditSaver().Save(); err != nil {
		t.Fatal(err)
	}
	if got := newReporter(store).AuditSince(time.Time{}); len(got) != 1 || got[0].Kind != meshtypes.EventTicket {
		t.Errorf("after a restart: %+v, want the ticket alone", got)
	}
}

func TestSlowWatcherLosesEventsAndIsCounted(t *testing.T) {
	r := newReporter(new(statetest.Store))
	events := r.Watch(t.Context())
	for range watchBuffer + 3 {
		r.Emit(meshtypes.Event{Kind: meshtypes.EventPeerUp})
	}
	r.Close()
	received := 0
	for range events {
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
