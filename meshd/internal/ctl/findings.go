package ctl

import (
	"context"
	"net/http"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// Overview is the part of overlay.Mesh that asks the gateways of the organisation.
type Overview interface {
	AllFindings(context.Context) []overlay.GatewayFindings
	PeerFindings(context.Context) []overlay.GatewayFindings
}

// Findings are those of every permanent member of the organisation.
type Findings struct {
	Version  int                       `json:"version"`
	Gateways []overlay.GatewayFindings `json:"gateways"`
}

const pathFindings = "/v1/findings"

// peerFindingsWait is how long a status waits for peers: a QUIC handshake and a request over an intercontinental path.
const peerFindingsWait = time.Second

// WithPeerFindings adds the findings of the peers that have warnings.
func (s Status) WithPeerFindings(ctx context.Context, mesh Overview) Status {
	ctx, cancel := context.WithTimeout(ctx, peerFindingsWait)
	defer cancel()
	s.PeerFindings = mesh.PeerFindings(ctx)
	return s
}

func (s *Server) getStatus(r *http.Request) (any, error) {
	if s.Overview != nil && r.URL.Query().Has("peerFindings") {
		return s.status().WithPeerFindings(r.Context(), s.Overview), nil
	}
	return s.status(), nil
}

// StatusWithPeerFindings is Status with the findings of the peers that have warnings.
func (c *Client) StatusWithPeerFindings(ctx context.Context) (out Status, err error) {
	return out, c.do(ctx, http.MethodGet, "/v1/status?peerFindings", nil, &out)
}

// Findings has the daemon ask every gateway of its organisation.
func (c *Client) Findings(ctx context.Context) (out Findings, err error) {
	return out, c.do(ctx, http.MethodGet, pathFindings, nil, &out)
}
