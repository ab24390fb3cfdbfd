package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Default bounds of one request. The slowest answers are those of the matrix, which waits 2 s for gateways, and of a ping.
const (
	maxBody        = 64 << 10
	maxHeader      = 16 << 10
	readTimeout    = 10 * time.Second
	requestTimeout = 15 * time.Second
	probeTimeout   = 2 * time.Second // as long as a gateway has for its row of the matrix
	idleTimeout    = time.Minute
	shutdownGrace  = time.Second
)

// bounds are the limits of one kind of request.
type bounds struct {
	body int64         // the largest request body, in bytes
	time time.Duration // the longest time for the answer
}

var (
	// surveyBounds are for the WAN emulation, and for the survey that measures its links.
	surveyBounds = bounds{64 << 20, 2 * requestTimeout}               // the body lists all pairs of sites, and a survey takes time
	policyBounds = bounds{6*core.MaxPolicy + maxBody, requestTimeout} // JSON escapes a character with up to six bytes
	fileBounds   = bounds{8 << 20, 3 * time.Minute}                   // enough for thousands of sites on a small router
)

// Server answers requests about one mesh. A field is required unless its comment says what nil means.
type Server struct {
	Mesh   Mesh
	About  About                  // the server fills in Version
	Hint   func(err error) string // what to do about an error; nil means no hints
	Logger *slog.Logger           // nil means nothing is logged
	Known  func() []netip.Prefix  // core.Mesh.KnownPrefixes; may be nil

	// Attachments returns the status of the attached routers and peers; nil means that there are none.
	Attachments func() []attach.Status
	// RouteSets keeps the route sets.
	RouteSets RouteSetStore
	// PeerKeys keeps the keys of WireGuard peers.
	PeerKeys PeerKeyStore
	// Origin says what makes this gateway announce a prefix; nil or an empty
	// answer means that it is not known.
	Origin func(netip.Prefix) string
	// Issuer is core.Mesh.Issuer.
	Issuer func() (*core.Issuer, error)
	// Trust is core.Mesh.Trust, which manages the CAs, the issuers and the ACL.
	Trust *core.Trust
	// WANEmu is the WAN emulation of the mesh.
	WANEmu *core.TestBed
	// Names is core.DNS.List.
	Names func(context.Context) []core.SiteNames
	// Map is core.Config.Map, which is shown with the names.
	Map core.PrefixMap
	// Drain is core.Mesh.SetDrained.
	Drain func(ctx context.Context, drained bool) error
	// Connect is core.Mesh.Connect.
	Connect func(ctx context.Context, to []netip.AddrPort) (gateway string, _ error)
	// Reload applies the configuration file.
	Reload func() (Reloaded, error)
	// Diagnoser runs the checks of meshd doctor.
	Diagnoser Diagnoser
	// Overview asks the gateways of the organisation for their findings.
	Overview Overview
	// Warnings returns the findings that the status has in addition to those of the mesh; nil means none.
	Warnings func() []core.Finding
}

// Serve answers requests on l until ctx ends, closes l, and returns nil then.
// Event streams end at once, other requests have a second to finish.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	// The context of the requests outlives ctx, so that they can finish during shutdownGrace.
	requests, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	logger := s.Logger
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	server := &http.Server{
		Handler:           s.handler(ctx, calls),
		BaseContext:       func(net.Listener) context.Context { return requests },
		ReadHeaderTimeout: readTimeout,
		ReadTimeout:       readTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeader,
		ErrorLog:          slog.NewLogLogger(logger.Handler(), slog.LevelDebug),
	}
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(l) }() // ends with Shutdown or Close, or when l fails
	select {
	case err := <-ended:
		return fmt.Errorf("control socket: %w", err)
	case <-ctx.Done():
	}
	grace, stop := context.WithTimeout(requests, shutdownGrace)
	defer stop()
	if err := server.Shutdown(grace); err != nil {
		_ = server.Close() // what did not finish in time is cut off
	}
	if err := <-ended; !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("control socket: %w", err)
	}
	return nil
}

// handler routes requests. Event streams end with ctx.
func (s *Server) handler(ctx context.Context, routes []route) http.Handler {
	mux := http.NewServeMux()
	for _, route := range routes {
		mux.HandleFunc(route.muxPattern(), func(w http.ResponseWriter, r *http.Request) { route.serve(s, w, r) })
	}
	mux.HandleFunc(routeEvents, func(w http.ResponseWriter, r *http.Request) { s.events(ctx, w, r) })
	mux.HandleFunc(routeProfile, func(w http.ResponseWriter, r *http.Request) { s.profile(ctx, w, r) })
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		s.fail(w, &requestError{http.StatusNotFound, fmt.Sprintf("%s: %s %s", noSuchRequest, r.Method, r.URL.Path)})
	})
	return mux
}

// These texts begin the errors for an unknown route and an unknown field. They are the same in every release, because
// a client recognises an older daemon by them; see ErrOldDaemon.
const (
	noSuchRequest = "no such request"
	noSuchField   = "request: json: unknown field"
)

func (s *Server) about(context.Context, None) (About, error) {
	about := s.About
	about.Version = Version
	return about, nil
}

func (s *Server) reload(context.Context, None) (Reloaded, error) { return s.Reload() }

// drain makes other sites prefer another gateway of this site, as before maintenance. undrain reverts that.
func (s *Server) drain(ctx context.Context, _ None) (Status, error) {
	err := s.Drain(ctx, true)
	return s.status(), err
}

func (s *Server) undrain(ctx context.Context, _ None) (Status, error) {
	err := s.Drain(ctx, false)
	return s.status(), err
}

// events streams the events of the mesh as JSON lines, until the client disconnects, the mesh closes or ctx ends.
func (s *Server) events(ctx context.Context, w http.ResponseWriter, r *http.Request) {
	watched, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Time{}) // readTimeout must not end a stream
	events := s.Mesh.Watch(watched)
	w.Header().Set("Content-Type", "application/jsonl")
	w.WriteHeader(http.StatusOK)
	if control.Flush() != nil {
		return
	}
	encoder := json.NewEncoder(w)
	for e := range events {
		// The deadline ends the stream of a client that has stopped reading.
		_ = control.SetWriteDeadline(time.Now().Add(requestTimeout))
		if encoder.Encode(e) != nil || control.Flush() != nil {
			return
		}
	}
}

// readBody decodes the body of a request into v. It refuses unknown fields, and any data after the first JSON value.
func readBody(r *http.Request, v any) error {
	dec := json.NewDecoder(r.Body)
	dec.DisallowUnknownFields()
	if err := dec.Decode(v); err != nil {
		return bodyError(err)
	}
	_, err := dec.Token()
	if errors.Is(err, io.EOF) {
		return nil
	}
	if err == nil {
		err = errors.New("trailing data after the JSON value")
	}
	return bodyError(err)
}

// write sends v as the JSON body of a response with the HTTP status code.
func (s *Server) write(w http.ResponseWriter, code int, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		code = http.StatusInternalServerError
		b = []byte(`{"error":"answer cannot be encoded"}`)
		if s.Logger != nil {
			s.Logger.Error("control answer cannot be encoded", "err", err)
		}
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_, _ = w.Write(append(b, '\n')) // a client that is gone needs no answer
}
