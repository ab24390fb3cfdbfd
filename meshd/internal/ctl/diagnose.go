package ctl

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// Diagnoser is the part of core.Mesh that runs the checks of meshd doctor.
type Diagnoser interface {
	Diagnose(context.Context) core.Diagnosis
	TraceFlow(context.Context, core.TraceRequest) (core.Diagnosis, error)
}

// DiagnoseRequest asks for core.Mesh.TraceFlow or, without a destination, for core.Mesh.Diagnose.
type DiagnoseRequest struct {
	To   string     `json:"to,omitempty"`   // an address, a gateway or a site
	Port uint16     `json:"port,omitempty"` // the destination's TCP port; 0 means a ping
	UDP  bool       `json:"udp,omitempty"`  // Port is a UDP port
	From netip.Addr `json:"from,omitzero"`  // the source
}

func (s *Server) diagnose(ctx context.Context, req DiagnoseRequest) (core.Diagnosis, error) {
	switch {
	case req.To != "":
		return s.Diagnoser.TraceFlow(ctx, core.TraceRequest{From: req.From, To: req.To, Port: req.Port, UDP: req.UDP})
	case req != DiagnoseRequest{}:
		return core.Diagnosis{}, &requestError{http.StatusBadRequest, `a port or a source without "to"`}
	}
	return s.Diagnoser.Diagnose(ctx), nil
}
