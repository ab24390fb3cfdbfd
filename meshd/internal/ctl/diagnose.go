package ctl

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay"
)

// Diagnoser is the part of overlay.Mesh that runs the checks of meshd doctor.
type Diagnoser interface {
	Diagnose(context.Context) overlay.Diagnosis
	TraceFlow(context.Context, overlay.TraceRequest) (overlay.Diagnosis, error)
}

// DiagnoseRequest asks for overlay.Mesh.TraceFlow or, without a destination, for overlay.Mesh.Diagnose.
type DiagnoseRequest struct {
	To   string     `json:"to,omitempty"`   // an address, a gateway or a site
	Port uint16     `json:"port,omitempty"` // the destination's TCP port; 0 means a ping
	UDP  bool       `json:"udp,omitempty"`  // Port is a UDP port
	From netip.Addr `json:"from,omitzero"`  // the source
}

func (s *Server) diagnose(ctx context.Context, req DiagnoseRequest) (overlay.Diagnosis, error) {
	switch {
	case req.To != "":
		return s.Diagnoser.TraceFlow(ctx, overlay.TraceRequest{From: req.From, To: req.To, Port: req.Port, UDP: req.UDP})
	case req != DiagnoseRequest{}:
		return overlay.Diagnosis{}, &requestError{http.StatusBadRequest, `a port or a source without "to"`}
	}
	return s.Diagnoser.Diagnose(ctx), nil
}
