package enrol

import (
	"context"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Streams is the part of stream.Transport that a Server uses.
// The transport limits the handshakes of each source address, because any host can send a join request.
type Streams interface {
	Enrol(ctx context.Context, to via.Path, sealed []byte) ([]byte, error) // sends a request, and returns the reply
	Refund(from via.Path)                                                  // stops counting one handshake against the source
	Credit(from via.Path)                                                  // raises the handshake allowance of the source
}

// Config is what a Server works with.
type Config struct {
	Self       *state.Identity
	Report     *telemetry.Reporter
	Registry   Registry
	Policies   Policies
	Prober     *path.Prober
	Streams    Streams
	Membership *membership.Service
}

// Server receives the requests of joining machines. Every gateway has a Server, even if the gateway is no issuer.
type Server struct{ cfg Config }

// New returns a Server.
func New(cfg Config) *Server { return &Server{cfg} }

// standbyTimeout is how long another standby has to answer.
const standbyTimeout = 2 * time.Second

// Handle answers the encrypted request of a joining machine. It is stream.Config.Enrol.
//
// The issuer that has made a ticket is its owner, and normally redeems the ticket. Any other gateway forwards the request
// to the owner. While the owner is down, a standby of the ticket answers instead.
// A standby is another issuer of the organisation that has the key of a reusable ephemeral ticket.
func (s *Server) Handle(ctx context.Context, sealed []byte, from via.Path) ([]byte, error) {
	owner, err := trust.Redeemer(sealed)
	if err != nil {
		s.cfg.Report.Count("enrol.format")
		return nil, err
	}
	if owner == s.cfg.Self.ID {
		return s.redeem(ctx, sealed, from)
	}
	if i := s.cfg.Membership.Issuer(); i == nil || !i.IsStandby(sealed) {
		return s.forward(ctx, owner, sealed, from)
	}
	// Just after a start, no peer has answered yet, and the owner would seem to be down. ReadyIssuer waits for the peers.
	if _, err := s.cfg.Membership.ReadyIssuer(ctx); err != nil {
		return nil, err
	}
	if s.isAlive(owner) {
		s.cfg.Prober.ProbeCurrent(owner) // The joining machine has tried the owner first, so the owner may have just failed.
		return s.forward(ctx, owner, sealed, from)
	}
	// The reachable standby with the lowest ID answers, so that one issuer counts the uses of the ticket.
	// This gateway answers itself if no standby with a lower ID does.
	issuers := s.cfg.Registry.Issuers()
	slices.SortFunc(issuers, func(a, b *record.Record) int { return a.ID.Compare(b.ID) })
	forwarding, cancel := context.WithTimeout(ctx, standbyTimeout)
	defer cancel()
	for _, r := range issuers {
		if r.ID.Compare(s.cfg.Self.ID) < 0 && s.isAlive(r.ID) {
			if reply, err := s.forward(forwarding, r.ID, sealed, from); err == nil || ctx.Err() != nil {
				return reply, err
			}
		}
	}
	return s.redeem(ctx, sealed, from)
}

// isAlive reports whether the prober has a live path to a gateway.
func (s *Server) isAlive(id trust.GatewayID) bool {
	p, _ := s.cfg.Prober.Path(id)
	return p.Alive
}

// redeem answers a request with the issuer of this gateway. A request that admits a member raises the handshake allowance
// of its source address, so that many machines behind one NAT can join at once.
func (s *Server) redeem(ctx context.Context, sealed []byte, from via.Path) ([]byte, error) {
	issuer, err := s.cfg.Membership.ReadyIssuer(ctx)
	if err != nil {
		s.cfg.Report.Count("enrol.no-issuer")
		return nil, err
	}
	s.cfg.Report.Count("enrol.judged")
	var policy []byte
	if s.cfg.Policies.Missing() == nil { // A new member must not begin with a policy that is known to be outdated.
		policy = s.cfg.Policies.Current().Raw
	}
	reply, admitted, err := issuer.Redeem(sealed, s.cfg.Self, policy, s.cfg.Self.Now())
	if admitted {
		s.cfg.Streams.Credit(from)
	}
	return reply, err
}

// forward passes a request to an issuer without decrypting it.
//
// The issuer sees this gateway as the source, and counts each request that admits no member against this gateway's rate limit.
// A request that the issuer has answered is thus limited already, so forward does not count it against the original source.
func (s *Server) forward(ctx context.Context, issuer trust.GatewayID, sealed []byte, from via.Path) ([]byte, error) {
	to, ok := s.cfg.Prober.Path(issuer)
	if !ok {
		s.cfg.Report.Count("enrol.no-path")
		return nil, peers.ErrNoPath
	}
	s.cfg.Report.Count("enrol.forwarded")
	reply, err := s.cfg.Streams.Enrol(ctx, to.Via, sealed)
	if err == nil {
		s.cfg.Streams.Refund(from)
	}
	return reply, err
}
