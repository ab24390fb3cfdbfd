package ctl

import (
	"context"
	"net/http"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/planet"
)

const (
	pathImpair  = "/v1/impair"
	pathMeasure = "/v1/measure"
)

// Impaired are the answers of the gateways that were asked.
type Impaired struct {
	Version  int                `json:"version"`
	Gateways []overlay.Impaired `json:"gateways"`
}

func (s *Server) impair(r *http.Request) (any, error) {
	var req overlay.ImpairRequest
	if err := readBody(r, &req); err != nil {
		return nil, err
	}
	gateways, err := s.WANEmu.Impair(r.Context(), req)
	return Impaired{Version, gateways}, err
}

func (s *Server) measure(r *http.Request) (any, error) {
	var survey planet.Survey
	if err := readBody(r, &survey); err != nil {
		return nil, err
	}
	if err := survey.Check(); err != nil {
		return nil, &requestError{http.StatusBadRequest, err.Error()}
	}
	return s.WANEmu.Measure(r.Context(), survey)
}

// Impair is overlay.TestBed.Impair.
func (c *Client) Impair(ctx context.Context, req overlay.ImpairRequest) (out Impaired, err error) {
	return out, c.do(ctx, http.MethodPost, pathImpair, req, &out)
}

// Measure is overlay.TestBed.Measure.
func (c *Client) Measure(ctx context.Context, s planet.Survey) (out planet.Findings, err error) {
	return out, c.do(ctx, http.MethodPost, pathMeasure, s, &out)
}
