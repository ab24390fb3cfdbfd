package overlay

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/wire"
	"github.com/planetmesh/planetmesh/planet"
)

// Limits of the peer API (docs/protocol.md, section 4).
const (
	apiMaxRequest  = 64 << 10
	apiMaxResponse = 1 << 20
	apiVersion     = 1
	apiTimeout     = 2 * time.Second // an answer that takes longer shows as unknown
	apiHostsWait   = time.Second     // how long a gateway waits for hosts to answer
	apiMaxHosts    = 256
)

type apiRequest struct {
	Op     string        `json:"op"`
	Hosts  []netip.Addr  `json:"hosts,omitempty"`
	Impair ImpairRequest `json:"impair,omitzero"`
	Survey planet.Survey `json:"survey,omitzero"`

	Object  []byte `json:"object,omitempty"` // a hash or a delegation, by Op
	Back    bool   `json:"back,omitempty"`   // the one who is asked should ask the same
	Flow    Flow   `json:"flow,omitzero"`
	Carried []byte `json:"carried,omitempty"` // keys of chains, 32 bytes each
}

type apiResponse struct {
	V           int       `json:"v"`
	Error       string    `json:"error,omitempty"`
	Cells       []apiCell `json:"cells,omitempty"`
	Delegation  string    `json:"delegation,omitempty"`  // base64
	Certificate string    `json:"certificate,omitempty"` // base64

	Impairments []ImpairmentStatus `json:"impairments,omitempty"`
	Series      []planet.Series    `json:"series,omitempty"`

	Object  []byte          `json:"object,omitempty"` // a public key or a revocation
	Ledger  json.RawMessage `json:"ledger,omitempty"`
	Verdict Verdict         `json:"verdict,omitzero"`
}

// apiCell is one measurement towards a gateway or a host.
type apiCell struct {
	Gateway string     `json:"gateway,omitempty"`
	Host    netip.Addr `json:"host,omitzero"`
	MatrixCell
}

// peerAPI is what gateways ask each other: one request and one answer on a stream.
// What is answered, other parts know; they hand in a function for each operation.
type peerAPI struct {
	*board
	dial func(ctx context.Context, peer GatewayID) (net.Conn, error)
	ops  map[string]apiOperation // does not change once the mesh runs
}

// apiOperation answers a request of an authenticated peer, or of this gateway itself.
type apiOperation func(ctx context.Context, from GatewayID, req apiRequest, resp *apiResponse) error

// ask sends one request to a peer and returns its answer.
func (a *peerAPI) ask(ctx context.Context, id GatewayID, req apiRequest) (apiResponse, error) {
	conn, err := a.dial(ctx, id)
	if err != nil {
		return apiResponse{}, err
	}
	defer conn.Close()
	if deadline, ok := ctx.Deadline(); ok {
		_ = conn.SetDeadline(deadline)
	}
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	b, err := json.Marshal(req)
	if err != nil {
		return apiResponse{}, err
	}
	if len(b) > apiMaxRequest {
		return apiResponse{}, fmt.Errorf("a request of %d bytes: want %d at most", len(b), apiMaxRequest)
	}
	if err := wire.WriteFrame(conn, b); err != nil {
		return apiResponse{}, err
	}
	if b, err = wire.ReadFrame(conn, apiMaxResponse); err != nil {
		return apiResponse{}, err
	}
	var resp apiResponse
	if err := json.Unmarshal(b, &resp); err != nil {
		return apiResponse{}, fmt.Errorf("peer api: %w", err)
	}
	if resp.Error != "" {
		return apiResponse{}, fmt.Errorf("peer api: %.300q", resp.Error)
	}
	return resp, nil
}

// serve answers one request of an authenticated peer.
func (a *peerAPI) serve(ctx context.Context, id GatewayID, conn net.Conn) {
	_ = conn.SetDeadline(time.Now().Add(2 * apiTimeout))
	b, err := wire.ReadFrame(conn, apiMaxRequest)
	if err != nil {
		a.count("api.refused")
		return
	}
	var req apiRequest
	resp := apiResponse{V: apiVersion}
	if err := json.Unmarshal(b, &req); err != nil {
		a.count("api.refused")
		resp.Error = "not a request"
	} else if err := a.answer(ctx, id, req, &resp); err != nil {
		resp = apiResponse{V: apiVersion, Error: err.Error()}
	}
	_ = conn.SetDeadline(time.Now().Add(2 * apiTimeout)) // a survey takes its time
	if b, err = json.Marshal(resp); err == nil {
		err = wire.WriteFrame(conn, b)
	}
	if err != nil {
		a.count("api.lost")
	}
}

func (a *peerAPI) answer(ctx context.Context, from GatewayID, req apiRequest, resp *apiResponse) error {
	if op, ok := a.ops[req.Op]; ok {
		return op(ctx, from, req, resp)
	}
	a.count("api.refused")
	return fmt.Errorf("unknown operation %q", req.Op)
}

// excuse says why a gateway did not do what it was asked.
func excuse(err error) string {
	switch {
	case err == nil:
		return ""
	case strings.Contains(err.Error(), "unknown operation"):
		return "its version is too old for this"
	}
	return strings.TrimPrefix(err.Error(), "peer api: ")
}
