package ctl

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// NewDocument is the request of PlanDocument.
type NewDocument struct {
	core.Document
	core.DocumentOptions
}

func (s *Server) document(ctx context.Context, _ None) (core.Document, error) {
	return s.Trust.Document(ctx)
}

func (s *Server) planDocument(ctx context.Context, in NewDocument) (core.DocumentPlan, error) {
	plan, err := s.Trust.PlanDocument(ctx, in.Document, in.DocumentOptions)
	return plan, refusedDocument(err)
}

// refusedDocument turns the error of a plan into a bad request, because the submitted document or file is at fault.
// The errors that say that this gateway is no signer or no issuer keep their own HTTP status and hint.
func refusedDocument(err error) error {
	if errors.Is(err, core.ErrNotSigner) || errors.Is(err, core.ErrNotIssuer) {
		return err
	}
	return badRequest(err)
}

func (s *Server) revokeIssuer(ctx context.Context, gateway Name) (None, error) {
	return None{}, s.Trust.RevokeIssuer(ctx, string(gateway))
}
