package enrol

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Streams is the part of stream.Transport that a Server uses.
type Streams interface {
	Enrol(ctx context.Context, to via.Path, sealed []byte) ([]byte, error)
	Credit(from via.Path)
}

// Config is what a Server works with.
type Config struct {
	Self       *state.Identity
	Report     *telemetry.Reporter
	Prober     *path.Prober
	Streams    Streams
	Membership *membership.Service
}

// Server receives the requests of joining machines. Every gateway has one, issuer or not.
type Server struct{ cfg Config }

// New returns a Server.
func New(cfg Config) *Server { return &Server{cfg} }

// Handle is stream.Config.Enrol. It answers an encrypted request for one of this gateway's tickets, and forwards
// any other to the ticket's issuer.
func (s *Server) Handle(ctx context.Context, sealed []byte, from via.Path) ([]byte, error) {
	self, report := s.cfg.Self, s.cfg.Report
	redeemer, err := trust.Redeemer(sealed)
	if err != nil {
		report.Count("enrol.format")
		return nil, err
	}
	if redeemer == self.ID {
		issuer, err := s.cfg.Membership.ReadyIssuer(ctx)
		if err != nil {
			report.Count("enrol.no-issuer")
			return nil, err
		}
		report.Count("enrol.judged")
		reply, admitted, err := issuer.Redeem(sealed, self, self.Now())
		if admitted {
			s.cfg.Streams.Credit(from)
		}
		return reply, err
	}
	// One hop, straight to the issuer. This gateway cannot decrypt the request or the reply.
	to, ok := s.cfg.Prober.Path(redeemer)
	if !ok {
		report.Count("enrol.no-path")
		return nil, peers.ErrNoPath
	}
	report.Count("enrol.forwarded")
	return s.cfg.Streams.Enrol(ctx, to.Via, sealed)
}
