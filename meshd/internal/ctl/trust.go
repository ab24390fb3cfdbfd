package ctl

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// RecoverRequest is core.RecoverRequest with its secrets in plain text, for the socket only. A recovery replaces the
// root CA key, and takes two calls. The first call has no Plan, changes nothing, and returns a plan to review.
// The second call has that plan in Plan, and the new recovery secret in Next.
type RecoverRequest struct {
	Secret      string   `json:"secret"`            // the current recovery secret
	Without     []string `json:"without,omitempty"` // the gateways to revoke
	Stolen      bool     `json:"stolen,omitempty"`  // the old keys are compromised, so all that they have signed is revoked
	Next        string   `json:"next,omitempty"`
	Plan        string   `json:"plan,omitempty"`
	KeepIssuers bool     `json:"keepIssuers,omitempty"` // the other issuers of this organisation get new keys
}

// Audit is the audit log, oldest first.
type Audit struct {
	Version int          `json:"version"`
	Events  []core.Event `json:"events"`
}

func (s *Server) addIssuer(ctx context.Context, gateway Name) (Status, error) {
	err := s.Trust.AddIssuer(ctx, string(gateway))
	return s.status(), err
}

// leave has another issuer revoke this gateway.
func (s *Server) leave(ctx context.Context, _ None) (Status, error) {
	err := s.Trust.Leave(ctx)
	return s.status(), err
}

func (s *Server) recoverMesh(ctx context.Context, req RecoverRequest) (core.Recovery, error) {
	return s.Trust.Recover(ctx, core.RecoverRequest{
		Secret: core.RecoverySecret(req.Secret), Without: req.Without, Stolen: req.Stolen, Next: core.RecoverySecret(req.Next), Plan: req.Plan,
		KeepIssuers: req.KeepIssuers,
	})
}

// AuditRequest is the query of GetAudit.
type AuditRequest struct {
	Since time.Time `json:"-"` // zero means all events
}

func (q *AuditRequest) encode(path string) (string, any) {
	return path + "?since=" + q.Since.UTC().Format(time.RFC3339), nil
}

func (q *AuditRequest) decode(r *http.Request) error {
	// A missing parameter gives the zero time, and so all events.
	since, err := time.Parse(time.RFC3339, cmp.Or(r.URL.Query().Get("since"), time.Time{}.Format(time.RFC3339)))
	if err != nil {
		return &requestError{http.StatusBadRequest, "since: want a time as in RFC 3339"}
	}
	q.Since = since
	return nil
}

func (s *Server) audit(_ context.Context, req AuditRequest) (Audit, error) {
	return Audit{Version, s.Trust.Events(req.Since)}, nil
}

// Text is a request or an answer that consists of one text: a policy, a signing request, a name, or the root CA key.
type Text struct {
	Text string `json:"text"`
	File string `json:"file,omitempty"` // the file name that messages about a policy use
}

// exportAuthority answers with the root CA key, unencrypted.
func (s *Server) exportAuthority(_ context.Context, _ None) (Text, error) {
	key, err := s.Trust.Authority()
	return Text{Text: key.Reveal()}, err
}

// importAuthority stores the root CA key in the state of this gateway.
func (s *Server) importAuthority(_ context.Context, in Text) (None, error) {
	return None{}, s.Trust.KeepAuthority(core.AuthorityKeyOf(in.Text), true)
}

// deleteAuthority deletes the root CA key from the state. The request contains the key, as proof that a copy exists.
func (s *Server) deleteAuthority(_ context.Context, in Text) (None, error) {
	return None{}, s.Trust.KeepAuthority(core.AuthorityKeyOf(in.Text), false)
}

// signingRequest creates a request that is to be signed with the root CA key. Package overlay calls it a paper.
func (s *Server) signingRequest(_ context.Context, in core.PaperRequest) (Text, error) {
	p, err := s.Trust.Request(in)
	if err != nil {
		return Text{}, err
	}
	return Text{Text: p.Text()}, nil
}

// install puts a request of signingRequest into effect after it has been signed.
func (s *Server) install(ctx context.Context, in Text) (None, error) {
	p, err := core.ParsePaper(in.Text)
	if err != nil {
		return None{}, badRequest(err)
	}
	return None{}, s.Trust.Install(ctx, p)
}

func (s *Server) removeOrganisation(ctx context.Context, in Text) (None, error) {
	return None{}, s.Trust.RemoveOrganisation(ctx, in.Text)
}

// rotate replaces this gateway's own keys. The mesh then ends with core.ErrRotated, and its owner opens it again.
func (s *Server) rotate(ctx context.Context, _ None) (None, error) {
	return None{}, s.Trust.Rotate(ctx)
}
