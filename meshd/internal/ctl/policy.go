package ctl

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// NewPolicy is the request of SetPolicy. A policy is the text of the organisation's ACL.
type NewPolicy struct {
	Text
	// ConfirmWithin is the time after which the issuer rolls the ACL back, unless ConfirmPolicy is called.
	ConfirmWithin time.Duration `json:"confirmWithinNanos,omitempty"` // 0 means that the ACL needs no confirmation
}

// FlowTest asks for the verdict on a flow.
type FlowTest struct {
	core.Flow
	Policy *Text `json:"policy,omitempty"` // an ACL to try; nil means the ACL in effect
}

// Hits is the answer to PolicyHits.
type Hits struct {
	Version int             `json:"version"`
	Rules   []core.RuleHits `json:"rules"`
}

func (s *Server) policy(_ context.Context, _ None) (core.Policy, error) {
	return s.Trust.Policy(), nil
}

func (s *Server) policyHits(_ context.Context, _ None) (Hits, error) {
	rules, err := s.Trust.PolicyHits()
	return Hits{Version: Version, Rules: rules}, err
}

func (s *Server) checkPolicy(ctx context.Context, in Text) ([]string, error) {
	warnings, err := s.Trust.CheckPolicyContext(ctx, in.File, in.Text)
	return warnings, badRequest(err)
}

// setPolicy checks the text first, so that an error in the ACL is a bad request and names the client's file.
func (s *Server) setPolicy(ctx context.Context, in NewPolicy) (None, error) {
	if _, err := s.Trust.CheckPolicyContext(ctx, cmp.Or(in.File, "policy"), in.Text.Text); err != nil {
		return None{}, badRequest(err)
	}
	if in.ConfirmWithin != 0 {
		return None{}, s.Trust.SetPolicyUnconfirmed(in.Text.Text, in.ConfirmWithin)
	}
	return None{}, s.Trust.SetPolicy(in.Text.Text)
}

func (s *Server) confirmPolicy(_ context.Context, _ None) (None, error) {
	err := s.Trust.ConfirmPolicy()
	if errors.Is(err, core.ErrNothingToConfirm) {
		err = &requestError{http.StatusConflict, err.Error()}
	}
	return None{}, err
}

func (s *Server) testPolicy(ctx context.Context, in FlowTest) (core.Verdict, error) {
	if in.Policy == nil {
		return s.Trust.Judge(ctx, in.Flow)
	}
	verdict, err := s.Trust.TryPolicy(cmp.Or(in.Policy.File, "policy"), in.Policy.Text, in.Flow)
	if errors.Is(err, core.ErrUnknownGateway) {
		return verdict, err // keeps the status "not found"
	}
	return verdict, badRequest(err)
}
