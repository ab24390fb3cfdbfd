package ctl

import (
	"context"
	"net/http"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// Overview is the part of core.Mesh that asks the gateways of the organisation for their findings.
type Overview interface {
	AllFindings(context.Context) []core.GatewayFindings
	PeerFindings(context.Context) []core.GatewayFindings
}

// Findings is the answer to GetFindings: the findings of every permanent member of the organisation.
type Findings struct {
	Version  int                    `json:"version"`
	Gateways []core.GatewayFindings `json:"gateways"`
}

// peerFindingsWait is how long a status waits for peers: a QUIC handshake and a request over an intercontinental path.
const peerFindingsWait = time.Second

// WithPeerFindings adds the findings of the peers that have warnings.
func (s Status) WithPeerFindings(ctx context.Context, mesh Overview) Status {
	ctx, cancel := context.WithTimeout(ctx, peerFindingsWait)
	defer cancel()
	s.PeerFindings = mesh.PeerFindings(ctx)
	return s
}

// StatusRequest is the query of GetStatus.
type StatusRequest struct {
	PeerFindings bool `json:"-"` // add the findings of the peers that have warnings
}

func (q *StatusRequest) encode(path string) (string, any) {
	if q.PeerFindings {
		path += "?peerFindings"
	}
	return path, nil
}

func (q *StatusRequest) decode(r *http.Request) error {
	q.PeerFindings = r.URL.Query().Has("peerFindings")
	return nil
}

func (s *Server) getStatus(ctx context.Context, req StatusRequest) (Status, error) {
	if req.PeerFindings {
		return s.status().WithPeerFindings(ctx, s.Overview), nil
	}
	return s.status(), nil
}

func (s *Server) findings(ctx context.Context, _ None) (Findings, error) {
	return Findings{Version, s.Overview.AllFindings(ctx)}, nil
}
