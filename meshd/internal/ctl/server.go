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
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay"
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
	surveyBounds = bounds{64 << 20, 2 * requestTimeout}                  // the body lists all pairs of sites, and a survey takes time
	policyBounds = bounds{6*overlay.MaxPolicy + maxBody, requestTimeout} // JSON escapes a character with up to six bytes
	fileBounds   = bounds{8 << 20, 3 * time.Minute}                      // enough for thousands of sites on a small router
)

// Server answers requests about one mesh. A field is required unless its comment says what nil means.
type Server struct {
	Mesh   Mesh
	About  About                  // the server fills in Version
	Hint   func(err error) string // what to do about an error; nil means no hints
	Logger *slog.Logger           // nil means nothing is logged
	Known  func() []netip.Prefix  // overlay.Mesh.KnownPrefixes; may be nil

	// Attachments returns the status of the attached routers and peers; nil means that there are none.
	Attachments func() []attach.Status
	// RouteSets keeps the route sets.
	RouteSets RouteSetStore
	// PeerKeys keeps the keys of WireGuard peers.
	PeerKeys PeerKeyStore
	// Origin says what makes this gateway announce a prefix; nil or an empty
	// answer means that it is not known.
	Origin func(netip.Prefix) string
	// Issuer is overlay.Mesh.Issuer.
	Issuer func() (*overlay.Issuer, error)
	// Trust is overlay.Mesh.Trust, which manages the CAs, the issuers and the ACL.
	Trust *overlay.Trust
	// WANEmu is the WAN emulation of the mesh.
	WANEmu *overlay.TestBed
	// Names is overlay.DNS.List.
	Names func(context.Context) []overlay.SiteNames
	// Map is overlay.Config.Map, which is shown with the names.
	Map overlay.PrefixMap
	// Drain is overlay.Mesh.SetDrained.
	Drain func(ctx context.Context, drained bool) error
	// Reload applies the configuration file.
	Reload func() (Reloaded, error)
	// Diagnoser runs the checks of meshd doctor.
	Diagnoser Diagnoser
	// Overview asks the gateways of the organisation for their findings.
	Overview Overview
	// Warnings returns the findings that the status has in addition to those of the mesh; nil means none.
	Warnings func() []overlay.Finding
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

func (s *Server) matrix(ctx context.Context, _ None) (overlay.Matrix, error) {
	return s.Mesh.Matrix(ctx), nil
}

// trustStatus returns the status of the mesh with the root CA, which is all that the checks in checks.go need.
func (s *Server) trustStatus() Status {
	out := Status{Status: s.Mesh.Status()}
	if s.Trust != nil {
		out.RootCA = new(s.Trust.RootCA())
	}
	return out
}

// status returns the whole status: trustStatus with the origins of routes, the route sets, the attachments and s.Warnings.
func (s *Server) status() Status {
	out := s.trustStatus()
	out.Routes = s.annotateRoutes(out.Routes)
	out.RouteSets = s.RouteSets.List()
	if s.Attachments != nil {
		out.Attachments = s.Attachments()
	}
	if s.Warnings != nil {
		more := s.Warnings()
		// The mesh shares its snapshots between callers, so both slices are copied before they grow.
		out.Findings = slices.Concat(out.Findings, more)
		out.Warnings = slices.Clone(out.Warnings)
		for _, f := range more {
			if !f.Note {
				out.Warnings = append(out.Warnings, f.String())
			}
		}
	}
	return out
}

// Status returns the answer to GET /v1/status.
func (s *Server) Status() Status { return s.status() }

func (s *Server) routes(context.Context, None) (Routes, error) {
	status := s.Mesh.Status()
	routes := s.annotateRoutes(status.Routes)
	if routes == nil {
		routes = []overlay.RouteStatus{} // [] in JSON, and not null
	}
	out := Routes{Version: Version, Routes: routes, Conflicts: status.Conflicts, Refused: status.Refused, Unreachable: status.Unreachable, Pools: status.Pools}
	if s.Known != nil {
		out.Known = s.Known()
	}
	return out, nil
}

// carrier is a Mesh that knows which gateway of this site is active for each prefix that this gateway announces.
type carrier interface{ Carrier(netip.Prefix) string }

// annotateRoutes returns routes with the active gateway in Carrier. For a local route, it also appends the origin to Why.
func (s *Server) annotateRoutes(routes []overlay.RouteStatus) []overlay.RouteStatus {
	mesh, knowsCarrier := s.Mesh.(carrier)
	if s.Origin == nil && !knowsCarrier {
		return routes
	}
	out := slices.Clone(routes) // snapshots are shared and must not be changed
	for i, r := range out {
		if knowsCarrier {
			out[i].Carrier = r.Gateway
		}
		if !r.Local {
			continue
		}
		if knowsCarrier {
			out[i].Carrier = mesh.Carrier(r.Prefix)
		}
		if s.Origin == nil {
			continue
		}
		if origin := s.Origin(r.Prefix); origin != "" {
			out[i].Why += " (" + origin + ")"
		}
	}
	return out
}

func (s *Server) hosts(ctx context.Context, req HostsRequest) (overlay.HostMatrix, error) {
	if n := len(req.Hosts); n == 0 || n > MaxHosts {
		return overlay.HostMatrix{}, &requestError{http.StatusBadRequest, fmt.Sprintf("%d hosts: want 1 to %d", n, MaxHosts)}
	}
	for _, h := range req.Hosts {
		if !h.IsValid() {
			return overlay.HostMatrix{}, &requestError{http.StatusBadRequest, "an empty host: want an address"}
		}
	}
	return s.Mesh.MatrixHosts(ctx, req.Hosts)
}

// ping probes all matching gateways in parallel, so that an unresponsive gateway does not delay the others.
func (s *Server) ping(ctx context.Context, req PingRequest) (Ping, error) {
	if req.Timeout == 0 {
		req.Timeout = probeTimeout
	}
	if req.Timeout < 0 || req.Timeout > MaxPingTimeout {
		return Ping{}, &requestError{http.StatusBadRequest, fmt.Sprintf("timeout %v: want up to %v", req.Timeout, MaxPingTimeout)}
	}
	ids, err := s.Mesh.Resolve(req.To)
	if err != nil {
		return Ping{}, err
	}
	out := Ping{Version: Version, Probes: make([]Probe, len(ids))}
	type indexed struct {
		index int
		probe Probe
	}
	probes := make(chan indexed, len(ids))
	for i, id := range ids {
		go func() { probes <- indexed{i, s.probe(ctx, id, req.Timeout)} }() // ends with its request
	}
	for range ids {
		p := <-probes
		out.Probes[p.index] = p.probe
	}
	return out, nil
}

// probe sends one probe and names the gateway even if it does not answer.
func (s *Server) probe(ctx context.Context, id overlay.GatewayID, timeout time.Duration) Probe {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result, err := s.Mesh.Ping(ctx, id)
	if err == nil {
		return Probe{PingResult: result}
	}
	p := Probe{PingResult: overlay.PingResult{Gateway: id.String()}, Error: err.Error(), Denied: errors.Is(err, overlay.ErrDenied)}
	if errors.Is(err, context.DeadlineExceeded) {
		p.Error = fmt.Sprintf("no answer within %v", timeout)
	}
	for _, peer := range s.Mesh.Status().Peers {
		if peer.ID == id.String() {
			p.Gateway, p.Site = peer.Gateway, peer.Site
		}
	}
	return p
}

func (s *Server) ticket(_ context.Context, req TicketRequest) (Ticket, error) {
	t, err := s.Mesh.Ticket(req.Overlay())
	if err != nil {
		return Ticket{}, err
	}
	return TicketOf(t), nil
}

func (s *Server) grant(ctx context.Context, req GrantRequest) (Grant, error) {
	w, err := s.Mesh.WidenGrant(ctx, req.Overlay())
	if err != nil {
		return Grant{}, err
	}
	return grantIn(s.Mesh.Status(), w), nil
}

// grantIn is GrantOf, and also sets Grant.Strict if status says that the member is a strict gateway.
func grantIn(status overlay.Status, w overlay.Widened) Grant {
	g := GrantOf(w)
	isStrictSelf := status.Self.Gateway == g.Gateway && status.Self.Strict
	isStrictPeer := func(p overlay.PeerStatus) bool { return p.Gateway == g.Gateway && p.Site == g.Site && p.Strict }
	g.Strict = isStrictSelf || slices.ContainsFunc(status.Peers, isStrictPeer)
	return g
}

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

// requestError is an error in a request, with the HTTP status code of its response.
type requestError struct {
	code int
	text string
}

func (e *requestError) Error() string { return e.text }

// badRequest gives err the status 400. It returns nil for nil.
func badRequest(err error) error {
	if err == nil {
		return nil
	}
	return &requestError{http.StatusBadRequest, err.Error()}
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

// bodyError is the response to an invalid request body.
func bodyError(err error) error {
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return &requestError{http.StatusRequestEntityTooLarge, fmt.Sprintf("request larger than %d bytes", tooLarge.Limit)}
	}
	return &requestError{http.StatusBadRequest, fmt.Sprintf("request: %v", inputerr.JSON(err))}
}

// fail answers with an error and a hint. The hint comes from s.Hint, unless this package knows a more specific hint.
func (s *Server) fail(w http.ResponseWriter, err error) {
	body := failure{Error: err.Error()}
	if s.Hint != nil {
		body.Hint = s.Hint(err)
	}
	switch refusal, hasOwnHint := errors.AsType[*Error](err); {
	case hasOwnHint:
		body.Hint = refusal.Hint
	case errors.Is(err, overlay.ErrNotIssuer):
		if status := s.trustStatus(); len(status.Self.Issuers) > 0 {
			body.Hint = status.issuerHint()
		}
	case errors.Is(err, overlay.ErrNotSigner):
		body.Hint = "run this on a signer, which meshd policy show names, or run meshd issuer add GATEWAY there; if all signers are lost: docs/reference/overrides.md"
	case errors.Is(err, overlay.ErrNoAuthority):
		body.Hint = s.trustStatus().rootKeyHint("meshd certificate request --help")
	}
	s.write(w, statusOf(err), body)
}

// statusOf is the HTTP status that says most about err.
func statusOf(err error) int {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Status
	}
	if e, ok := errors.AsType[*requestError](err); ok {
		return e.code
	}
	if _, ok := errors.AsType[*overlay.OverlapError](err); ok {
		return http.StatusConflict
	}
	if _, ok := errors.AsType[*overlay.GrantError](err); ok {
		return http.StatusForbidden
	}
	if _, ok := errors.AsType[*routeset.Fault](err); ok {
		return http.StatusBadRequest
	}
	if _, ok := errors.AsType[*routeset.Error](err); ok {
		return http.StatusConflict
	}
	switch {
	case errors.Is(err, overlay.ErrUnknownGateway), errors.Is(err, overlay.ErrUnknownTicket), errors.Is(err, routeset.ErrUnknown):
		return http.StatusNotFound
	case errors.Is(err, overlay.ErrNoStandby), errors.Is(err, overlay.ErrRemovesItself), errors.Is(err, overlay.ErrTicketUsed):
		return http.StatusConflict
	case errors.Is(err, overlay.ErrImpairment), errors.Is(err, overlay.ErrInvalidFlow), errors.Is(err, overlay.ErrTicketRequest):
		return http.StatusBadRequest
	case errors.Is(err, overlay.ErrNotIssuer), errors.Is(err, overlay.ErrNotSigner), errors.Is(err, overlay.ErrNoAuthority), errors.Is(err, overlay.ErrRecoverySecret):
		return http.StatusForbidden
	case errors.Is(err, overlay.ErrNoPath), errors.Is(err, overlay.ErrClosed):
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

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
