package overlay

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestFloodOfRefusalsPushesNoDecisionOutOfTheAudit(t *testing.T) {
	var a audit
	began := time.Now()
	a.note(Event{Time: began, Kind: EventRemoved})
	for i := range 2000 {
		a.note(Event{Time: began.Add(time.Duration(i) * time.Second), Kind: EventRefused, Text: fmt.Sprint(i, strings.Repeat("x", 2*auditText))})
	}
	if all := a.since(began); len(all) != 1+auditKept || all[0].Kind != EventRemoved || len(all[1].Text) != auditText {
		t.Errorf("%d events, the first: %+v", len(all), all[:2])
	}
	if got := len(a.since(began.Add(1940 * time.Second))); got != auditBurst {
		t.Errorf("%d refusals in the last minute, want %d", got, auditBurst)
	}
}
