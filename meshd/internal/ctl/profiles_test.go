package ctl

import (
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime/pprof"
	"strings"
	"testing"
)

func getProfile(t *testing.T, name string) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	new(Server).handler(t.Context(), nil).ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/v1/profiles/"+name, nil))
	return response
}

func TestProfilesHaveTheFormatOfPprof(t *testing.T) {
	for name, sampleType := range map[string]string{
		"cpu?seconds=1": "nanoseconds", "heap": "inuse_space", "allocs": "alloc_space", "goroutine": "goroutine",
	} {
		response := getProfile(t, name)
		unzipped, err := gzip.NewReader(response.Body)
		if err != nil {
			t.Fatalf("%s: status %d: %v", name, response.Code, err)
		}
		if b, err := io.ReadAll(unzipped); err != nil || !strings.Contains(string(b), sampleType) {
			t.Errorf("%s has no samples of the type %s: %v", name, sampleType, err)
		}
	}
}

func TestBadRequestsForProfilesAreRefused(t *testing.T) {
	if err := pprof.StartCPUProfile(io.Discard); err == nil { // an error means that go test takes a profile itself
		defer pprof.StopCPUProfile()
	}
	for name, want := range map[string]int{
		"disk":            http.StatusNotFound,
		"cpu?seconds=0":   http.StatusBadRequest,
		"cpu?seconds=601": http.StatusBadRequest,
		"cpu?seconds=1s":  http.StatusBadRequest,
		"cpu":             http.StatusConflict,
	} {
		if got := getProfile(t, name); got.Code != want {
			t.Errorf("%s: status %d, want %d: %s", name, got.Code, want, got.Body)
		}
	}
}
