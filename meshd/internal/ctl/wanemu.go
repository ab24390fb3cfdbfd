package ctl

import (
	"context"
	"net/http"

	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/planet"
)

// Impaired is the answer to Impair: the reply of each gateway that was asked to emulate a WAN link.
type Impaired struct {
	Version  int             `json:"version"`
	Gateways []core.Impaired `json:"gateways"`
}

func (s *Server) impair(ctx context.Context, req core.ImpairRequest) (Impaired, error) {
	gateways, err := s.WANEmu.Impair(ctx, req)
	return Impaired{Version, gateways}, err
}

func (s *Server) measure(ctx context.Context, survey planet.Survey) (planet.Findings, error) {
	if err := survey.Check(); err != nil {
		return planet.Findings{}, &requestError{http.StatusBadRequest, err.Error()}
	}
	return s.WANEmu.Measure(ctx, survey)
}
