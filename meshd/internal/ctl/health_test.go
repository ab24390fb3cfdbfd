package ctl

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestHealthRefusesAQueryThatItCannotAnswer(t *testing.T) {
	s := &Server{Mesh: newFakeMesh(t), RouteSets: new(fakeKeeper), Overview: noPeers{}}
	handler := s.handler(t.Context(), []route{GetHealth})
	for query, want := range map[string]int{
		"":                       http.StatusOK,
		"prefix=192.168.10.0/24": http.StatusOK,
		"prefix=192.168.10.0":    http.StatusBadRequest,
		"prefix=":                http.StatusBadRequest,
		"prefix=%zz":             http.StatusBadRequest,
		"prefx=192.168.10.0/24":  http.StatusBadRequest,
	} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/v1/health?"+query, nil))
		if w.Code != want {
			t.Errorf("query %q: status %d, want %d: %s", query, w.Code, want, w.Body)
		}
	}
}
