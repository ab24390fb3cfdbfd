package ctl

import (
	"context"
	"fmt"
	"net/netip"
	"time"
)

// ConnectRequest has the addresses for Connect.
type ConnectRequest struct {
	To []netip.AddrPort `json:"to"`
}

// Connected names the member that has answered.
type Connected struct {
	Version int    `json:"version"`
	Gateway string `json:"gateway"`
}

const (
	// connectTimeout leaves an operator time to start the gateway that joins through the call.
	connectTimeout = time.Minute
	maxConnect     = 16
)

func (s *Server) connect(ctx context.Context, req ConnectRequest) (Connected, error) {
	if n := len(req.To); n == 0 || n > maxConnect {
		return Connected{}, badRequest(fmt.Errorf("%d addresses: want 1 to %d", n, maxConnect))
	}
	gateway, err := s.Connect(ctx, req.To)
	return Connected{Version: Version, Gateway: gateway}, err
}
