package ctl

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"runtime/pprof"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// The duration of a CPU profile, in seconds.
const (
	defaultProfileSeconds = 30
	maxProfileSeconds     = 600
)

// profile answers routeProfile with a profile of the Go runtime. Package net/http/pprof is not used, because it would
// also publish the profiles on the default HTTP server of every program that serves a control socket.
func (s *Server) profile(ctx context.Context, w http.ResponseWriter, r *http.Request) {
	var profile bytes.Buffer
	var err error
	switch name := r.PathValue("name"); name {
	case "cpu":
		_ = http.NewResponseController(w).SetReadDeadline(time.Time{}) // readTimeout must not end the request
		err = profileCPU(ctx, &profile, r)
	case "heap", "allocs", "goroutine":
		err = pprof.Lookup(name).WriteTo(&profile, 0) // 0: the format of go tool pprof
	default:
		err = &requestError{http.StatusNotFound, fmt.Sprintf("profile %q: want cpu, heap, allocs or goroutine", name)}
	}
	if err != nil {
		s.fail(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = profile.WriteTo(w) // a client that is gone needs no answer
}

// profileCPU samples the CPU for the seconds of a request. It ends early when the client disconnects or ctx ends.
func profileCPU(ctx context.Context, out *bytes.Buffer, r *http.Request) error {
	seconds := defaultProfileSeconds
	if text := r.URL.Query().Get("seconds"); text != "" {
		var err error
		seconds, err = strconv.Atoi(text)
		if err != nil || seconds < 1 || seconds > maxProfileSeconds {
			return &requestError{http.StatusBadRequest, fmt.Sprintf("seconds %q: want 1 to %d", text, maxProfileSeconds)}
		}
	}
	if err := pprof.StartCPUProfile(out); err != nil {
		return &requestError{http.StatusConflict, "another CPU profile is being taken"}
	}
	defer pprof.StopCPUProfile()
	sampling, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	_ = sleep.For(sampling, time.Duration(seconds)*time.Second) // a shorter profile is valid too
	return nil
}
