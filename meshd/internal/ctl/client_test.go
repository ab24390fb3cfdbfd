package ctl

import (
	"errors"
	"net/http"
	"strings"
	"testing"
)

func TestWhatTheDaemonDoesNotKnowSaysRestart(t *testing.T) {
	client, _, _ := serve(t, newFakeMesh(t))
	for _, tt := range []struct {
		path string
		body any
		old  bool
	}{
		{"/v1/future", nil, true},
		{"/v1/tickets", map[string]int{"future": 1}, true},
		{"/v1/tickets", map[string]int{"site": 1}, false},
		{"/v1/ping", PingRequest{To: "typo"}, false},
	} {
		err := client.do(t.Context(), http.MethodPost, tt.path, tt.body, new(None))
		if err == nil || errors.Is(err, ErrOldDaemon) != tt.old || strings.Contains(err.Error(), "restart meshd") != tt.old {
			t.Errorf("%s %v: got %v", tt.path, tt.body, err)
		}
	}
	if about := (About{Software: "meshd 0.6.0"}); about.Mismatch("meshd 0.6.0") != "" ||
		!strings.Contains(about.Mismatch("meshd 0.7.0"), "restart meshd") {
		t.Error("want a warning for another version only")
	}
}
