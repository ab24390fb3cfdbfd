// Package peerapitest connects the components of gateways in tests through in-memory streams.
package peerapitest

import (
	"context"
	"net"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Pipe is a peerapi.Streams that serves each stream with this function, which is told the peer that was dialled.
type Pipe func(to trust.GatewayID, conn net.Conn)

// OpenStream implements peerapi.Streams.
func (serve Pipe) OpenStream(_ context.Context, to trust.GatewayID, _ byte) (stream.Stream, error) {
	near, far := net.Pipe()
	go func() {
		defer far.Close()
		serve(to, far)
	}()
	return pipeEnd{Conn: near}, nil
}

type pipeEnd struct{ net.Conn }

func (pipeEnd) CloseWrite() error { return nil }

// Handler is a function as a peerapi.Handler.
type Handler func(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error

// Handle implements peerapi.Handler.
func (h Handler) Handle(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	return h(ctx, from, req, resp)
}

// Network is the peer APIs of several gateways. Add all of them before the first request.
type Network map[trust.GatewayID]*peerapi.API

// Add returns the API of a gateway that answers with h. Streams to gateways that were not added are closed at once.
func (n Network) Add(ctx context.Context, self *state.Identity, report *telemetry.Reporter, h Handler) *peerapi.API {
	n[self.ID] = peerapi.New(peerapi.Config{Self: self, Report: report, Handler: h, Streams: Pipe(func(to trust.GatewayID, conn net.Conn) {
		if api := n[to]; api != nil {
			api.Serve(ctx, self.ID, conn)
		}
	})})
	return n[self.ID]
}
