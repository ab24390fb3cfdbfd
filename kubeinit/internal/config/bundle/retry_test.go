package bundle

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// dripping answers with a byte every 50 s, and after so many bytes stalls.
type dripping struct{ bytes, requests int }

func (d *dripping) RoundTrip(r *http.Request) (*http.Response, error) {
	d.requests++
	body, w := io.Pipe()
	context.AfterFunc(r.Context(), func() { w.CloseWithError(r.Context().Err()) })
	go func() { // ends after its last byte
		for range d.bytes {
			time.Sleep(50 * time.Second)
			_, _ = w.Write([]byte("x"))
		}
	}()
	return &http.Response{StatusCode: http.StatusOK, Body: body}, nil
}

func TestSlowDownloadContinuesAndStalledOneIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := &dripping{bytes: 10}
		r := Repository{Client: &http.Client{Transport: watchdog{server}}}
		got, err := r.read(t.Context(), "https://example.org/")
		if len(got) != 10 || err == nil || !strings.Contains(err.Error(), "no data for 1m") || server.requests != 4 {
			t.Errorf("%q after %d requests: %v", got, server.requests, err)
		}
	})
}
