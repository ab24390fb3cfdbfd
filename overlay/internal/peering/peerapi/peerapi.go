// Package peerapi is the RPC between gateways: one JSON request and one response on an authenticated stream
// (docs/dev/protocol.md, section 4). Other components implement the operations.
package peerapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

const (
	version    = 1
	maxRequest = 64 << 10
	// MaxResponse is the size limit of a response.
	MaxResponse = 1 << 20
)

// Handler passes a request to the component that implements its operation. overlay/core/wiring.go implements it.
type Handler interface {
	// Handle answers an authenticated peer, or this gateway itself. Its default case returns ErrUnknownOp(req.Op).
	Handle(ctx context.Context, from trust.GatewayID, req Request, resp *Response) error
}

// Streams is the part of stream.Transport that opens streams.
type Streams interface {
	OpenStream(ctx context.Context, peer trust.GatewayID, typ byte) (stream.Stream, error)
}

// Config has the dependencies of an API.
type Config struct {
	Self    *state.Identity
	Report  *telemetry.Reporter
	Streams Streams
	Handler Handler
	// RTT returns how long an answer of a peer may take at present, or 0. It may be nil.
	RTT func(peer trust.GatewayID) time.Duration
}

// API is both the client and the server. Safe for concurrent use.
type API struct{ cfg Config }

// New returns an API.
func New(cfg Config) *API { return &API{cfg} }

// maxTries bounds the tries of Ask. While two gateways meet, each calls all addresses of the other, and each call that succeeds
// replaces the connection.
const maxTries = 8

// Ask sends a request to a peer and returns its response. If the connection turns out to be outdated (stream.Retryable),
// Ask sends the request again, so handlers must tolerate a repeated request.
func (a *API) Ask(ctx context.Context, id trust.GatewayID, req Request) (Response, error) {
	for try := 1; ; try++ {
		resp, err := a.askOnce(ctx, id, req)
		if !stream.Retryable(err) || try == maxTries {
			return resp, err
		}
	}
}

// askOnce opens a stream, writes the request as one frame, and reads the response as one frame.
func (a *API) askOnce(ctx context.Context, id trust.GatewayID, req Request) (Response, error) {
	conn, err := a.cfg.Streams.OpenStream(ctx, id, stream.TypeAPI)
	if err != nil {
		return Response{}, err
	}
	defer conn.Close()
	if deadline, ok := ctx.Deadline(); ok {
		_ = conn.SetDeadline(deadline) // If the stream is closed, the write below fails too.
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) }) // Cancelling ctx interrupts the stream.
	defer stop()
	b, err := json.Marshal(req)
	if err != nil {
		return Response{}, err
	}
	if len(b) > maxRequest {
		return Response{}, fmt.Errorf("a request of %d bytes: want %d at most", len(b), maxRequest)
	}
	if err := wire.WriteFrame(conn, b); err != nil {
		return Response{}, err
	}
	if b, err = wire.ReadFrame(conn, MaxResponse); err != nil {
		return Response{}, err
	}
	var resp Response
	if err := json.Unmarshal(b, &resp); err != nil {
		return Response{}, &ResponseError{reason: err.Error()}
	}
	if resp.Error != "" {
		// The peer chooses the text, so the text is cut and quoted before it reaches a log or a terminal.
		return Response{}, &ResponseError{
			reason:    fmt.Sprintf("%.300q", resp.Error),
			unknownOp: strings.Contains(resp.Error, errUnknownOp.Error()),
		}
	}
	return resp, nil
}

// Result is the outcome of one request of AskAll. Response is empty if there is an error.
type Result struct {
	Response Response
	Err      error
}

// AskAll sends req(i) to the gateway of records[i], to all gateways concurrently, and returns the results in the same
// order. A request to this gateway goes straight to Handle.
func (a *API) AskAll(ctx context.Context, timeout time.Duration, records []*record.Record, req func(i int) Request) []Result {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	results := make([]Result, len(records))
	var wg sync.WaitGroup
	for i, r := range records {
		wg.Go(func() {
			out := &results[i]
			if r.ID != a.cfg.Self.ID {
				out.Response, out.Err = a.Ask(ctx, r.ID, req(i))
				return
			}
			out.Err = a.Handle(ctx, r.ID, req(i), &out.Response)
			if out.Err != nil {
				out.Response = Response{}
			}
		})
	}
	wg.Wait()
	return results
}

// Same is the argument of AskAll that sends every gateway the same request.
func Same(req Request) func(int) Request { return func(int) Request { return req } }

// Serve answers one request of an authenticated peer. The caller closes conn.
func (a *API) Serve(ctx context.Context, from trust.GatewayID, conn net.Conn) {
	timeout := a.TimeoutFor(2*Timeout, from)
	_ = conn.SetDeadline(time.Now().Add(timeout))
	b, err := wire.ReadFrame(conn, maxRequest)
	if err != nil {
		a.cfg.Report.Count("api.refused")
		return
	}
	var req Request
	resp := Response{V: version}
	if err := json.Unmarshal(b, &req); err != nil {
		a.cfg.Report.Count("api.refused")
		resp.Error = "not a request"
	} else if err := a.Handle(ctx, from, req, &resp); err != nil {
		resp = Response{V: version, Error: err.Error()}
	}
	_ = conn.SetDeadline(time.Now().Add(timeout)) // A handler such as that of OpMeasure outlasts the first deadline.
	if b, err = json.Marshal(resp); err == nil {
		err = wire.WriteFrame(conn, b)
	}
	if err != nil {
		a.cfg.Report.Count("api.lost")
	}
}

// Handle passes a request to the Handler, and counts unknown operations. Serve calls Handle for each request of a peer.
// Call Handle directly for a request of this gateway itself, or for a request of an authenticated peer that has arrived
// on another type of stream.
func (a *API) Handle(ctx context.Context, from trust.GatewayID, req Request, resp *Response) error {
	err := a.cfg.Handler.Handle(ctx, from, req, resp)
	if errors.Is(err, errUnknownOp) {
		a.cfg.Report.Count("api.refused")
	}
	return err
}

// ResponseError says that the peer has answered, but with an error or with a malformed response.
type ResponseError struct {
	reason    string
	unknownOp bool
}

// Error returns the reason.
func (e *ResponseError) Error() string { return "peer api: " + e.reason }

// Is lets IsUnknownOp recognise the response of a peer that lacks the operation.
func (e *ResponseError) Is(target error) bool { return e.unknownOp && target == errUnknownOp }

// errUnknownOp is part of the wire format: every release looks for the text of this error in a response.
var errUnknownOp = errors.New("unknown operation")

// ErrUnknownOp returns the error with which a Handler answers an operation that it does not have. The API counts the error.
func ErrUnknownOp(op string) error { return fmt.Errorf("%w %q", errUnknownOp, op) }

// IsUnknownOp reports whether an error of Ask says that the peer's version lacks the operation.
func IsUnknownOp(err error) bool {
	return errors.Is(err, errUnknownOp)
}

// Explain turns an error of Ask into text for the operator; nil gives "".
func Explain(err error) string {
	switch {
	case err == nil:
		return ""
	case IsUnknownOp(err):
		return "its version is too old for this"
	}
	if e, ok := errors.AsType[*ResponseError](err); ok {
		return e.reason
	}
	return err.Error()
}
