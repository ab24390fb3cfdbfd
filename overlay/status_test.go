package overlay

import (
	"encoding/json"
	"reflect"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestStatusHasEveryFieldOfTheGatewaysStatus(t *testing.T) {
	const text = `{
		"version": 1, "time": "2026-01-02T03:04:05Z", "mesh": {"name": "acme"}, "self": {"site": "zurich"},
		"peers": [{"site": "lagos"}], "routes": [{"site": "lima"}], "conflicts": [{"winner": "a"}], "refused": [{"gateway": "b"}],
		"warnings": ["w"], "counters": {"drops": 2}, "unreachable": [{"site": "c"}], "pools": ["10.9.0.0/16"], "leafSites": [{"leaves": 3}],
		"hostRouted": [{"site": "h"}],
		"findings": [{"check": "lan", "note": true, "cause": "d", "fix": "e", "command": "f", "host": "g", "prefix": "10.1.0.0/24"}]
	}`
	var inner core.Status
	if err := json.Unmarshal([]byte(text), &inner); err != nil {
		t.Fatal(err)
	}
	for _, sample := range []reflect.Value{reflect.ValueOf(inner), reflect.ValueOf(inner.Findings[0])} {
		for field, value := range sample.Fields() {
			if value.IsZero() {
				t.Errorf("the sample lacks the field %s of %v; add it here and in status.go", field.Name, sample.Type())
			}
		}
	}
	status := statusOf(inner)
	want, errWant := json.Marshal(inner)
	got, errGot := json.Marshal(status)
	if errWant != nil || errGot != nil || string(got) != string(want) {
		t.Errorf("got %s (%v), want %s (%v)", got, errGot, want, errWant)
	}
	if got, want := status.Findings[0].String(), inner.Findings[0].String(); got != want {
		t.Errorf("got the finding %q, want %q", got, want)
	}
}
