package ctl

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func (s *Server) matrix(ctx context.Context, _ None) (core.Matrix, error) {
	return s.Mesh.Matrix(ctx), nil
}

func (s *Server) hosts(ctx context.Context, req HostsRequest) (core.HostMatrix, error) {
	if n := len(req.Hosts); n == 0 || n > MaxHosts {
		return core.HostMatrix{}, &requestError{http.StatusBadRequest, fmt.Sprintf("%d hosts: want 1 to %d", n, MaxHosts)}
	}
	for _, h := range req.Hosts {
		if !h.IsValid() {
			return core.HostMatrix{}, &requestError{http.StatusBadRequest, "an empty host: want an address"}
		}
	}
	return s.Mesh.MatrixHosts(ctx, req.Hosts)
}

// ping probes all matching gateways in parallel, so that an unresponsive gateway does not delay the others.
func (s *Server) ping(ctx context.Context, req PingRequest) (Ping, error) {
	if req.Timeout == 0 {
		req.Timeout = probeTimeout
	}
	if req.Timeout < 0 || req.Timeout > MaxPingTimeout {
		return Ping{}, &requestError{http.StatusBadRequest, fmt.Sprintf("timeout %v: want up to %v", req.Timeout, MaxPingTimeout)}
	}
	ids, err := s.Mesh.Resolve(req.To)
	if err != nil {
		return Ping{}, err
	}
	out := Ping{Version: Version, Probes: make([]Probe, len(ids))}
	type indexed struct {
		index int
		probe Probe
	}
	probes := make(chan indexed, len(ids))
	for i, id := range ids {
		go func() { probes <- indexed{i, s.probe(ctx, id, req.Timeout)} }() // ends with its request
	}
	for range ids {
		p := <-probes
		out.Probes[p.index] = p.probe
	}
	return out, nil
}

// probe sends one probe and names the gateway even if it does not answer.
func (s *Server) probe(ctx context.Context, id core.GatewayID, timeout time.Duration) Probe {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result, err := s.Mesh.Ping(ctx, id)
	if err == nil {
		return Probe{PingResult: result}
	}
	p := Probe{PingResult: core.PingResult{Gateway: id.String()}, Error: err.Error(), Denied: errors.Is(err, core.ErrDenied)}
	if errors.Is(err, context.DeadlineExceeded) {
		p.Error = fmt.Sprintf("no answer within %v", timeout)
	}
	for _, peer := range s.Mesh.Status().Peers {
		if peer.ID == id.String() {
			p.Gateway, p.Site = peer.Gateway, peer.Site
		}
	}
	return p
}
