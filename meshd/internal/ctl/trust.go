package ctl

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// RecoverRequest is overlay.RecoverRequest with its secrets in plain text, for the socket only.
type RecoverRequest struct {
	Secret      string   `json:"secret"`
	Without     []string `json:"without,omitempty"`
	Stolen      bool     `json:"stolen,omitempty"`
	Next        string   `json:"next,omitempty"`
	Plan        string   `json:"plan,omitempty"`
	KeepIssuers bool     `json:"keepIssuers,omitempty"`
}

// Audit is the audit log, oldest first.
type Audit struct {
	Version int             `json:"version"`
	Events  []overlay.Event `json:"events"`
}

func (s *Server) addIssuer(r *http.Request) (any, error) {
	err := s.Trust.AddIssuer(r.Context(), r.PathValue("name"))
	return s.status(), err
}

func (s *Server) leave(r *http.Request) (any, error) {
	err := s.Trust.Leave(r.Context())
	return s.status(), err
}

func (s *Server) recoverMesh(r *http.Request) (any, error) {
	var req RecoverRequest
	if err := readBody(r, &req); err != nil {
		return nil, err
	}
	return s.Trust.Recover(r.Context(), overlay.RecoverRequest{
		Secret: overlay.RecoverySecret(req.Secret), Without: req.Without, Stolen: req.Stolen, Next: overlay.RecoverySecret(req.Next), Plan: req.Plan,
		KeepIssuers: req.KeepIssuers,
	})
}

func (s *Server) audit(r *http.Request) (any, error) {
	since, err := time.Parse(time.RFC3339, cmp.Or(r.URL.Query().Get("since"), time.Time{}.Format(time.RFC3339)))
	if err != nil {
		return nil, &requestError{http.StatusBadRequest, "since: want a time as in RFC 3339"}
	}
	return Audit{Version, s.Trust.Events(since)}, nil
}

// AddIssuer makes a member an issuer.
func (c *Client) AddIssuer(ctx context.Context, gateway string) (out Status, err error) {
	return out, c.do(ctx, http.MethodPut, "/v1/issuers/"+url.PathEscape(gateway), nil, &out)
}

// Leave has the daemon's gateway removed.
func (c *Client) Leave(ctx context.Context) error {
	return c.do(ctx, http.MethodPost, "/v1/leave", nil, new(Status))
}

// Recover replaces the authority, or says what that would do.
func (c *Client) Recover(ctx context.Context, req RecoverRequest) (out overlay.Recovery, err error) {
	return out, c.do(ctx, http.MethodPost, "/v1/recover", req, &out)
}

// Audit returns the audit events since a time.
func (c *Client) Audit(ctx context.Context, since time.Time) (out Audit, err error) {
	return out, c.do(ctx, http.MethodGet, "/v1/audit?since="+since.UTC().Format(time.RFC3339), nil, &out)
}
