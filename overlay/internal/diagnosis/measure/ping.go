package measure

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// ErrDenied says that an ACL denies the echo requests. Package overlay exports it as overlay.ErrDenied.
var ErrDenied = errors.New("denied by the ACL")

// PingResult is the result of one Ping.
type PingResult struct {
	Gateway string         `json:"gateway"`
	Site    string         `json:"site"`
	Path    netip.AddrPort `json:"path"`              // underlay address in use
	Relayed bool           `json:"relayed,omitempty"` // through another gateway, which is at Path
	PathRTT time.Duration  `json:"pathRttNanos"`      // of a probe on that path
	RTT     time.Duration  `json:"rttNanos,omitempty"`
	// Via says what RTT measured: "data" is an ICMP echo through the device and WireGuard,
	// "probe" means that this host cannot send one and RTT is PathRTT.
	Via string `json:"via"`
}

// Ping tests the path to a gateway with a probe, and then the tunnel with an echo request. RTT in the result is that of
// the echo request. If this gateway cannot send echo requests, RTT is that of the probe.
func (s *Service) Ping(ctx context.Context, id trust.GatewayID) (PingResult, error) {
	r, ok := s.cfg.Registry.Get(id)
	if !ok {
		return PingResult{}, peers.ErrUnknownGateway
	}
	c := r.Chain.Certificate
	out := PingResult{Gateway: c.Gateway, Site: c.Site}
	if id == s.cfg.Self.ID {
		return out, fmt.Errorf("%s is this gateway", c.Gateway)
	}
	rtt, err := s.probe(ctx, id)
	if err != nil {
		return out, fmt.Errorf("ping %s: %w: %w", c.Gateway, peers.ErrNoPath, err)
	}
	p, ok := s.cfg.Prober.Path(id)
	if !ok {
		return out, fmt.Errorf("ping %s: %w", c.Gateway, peers.ErrNoPath)
	}
	out.Path = s.cfg.Peers.NextHop(p)
	out.Relayed = p.Relay != (trust.GatewayID{})
	out.PathRTT = rtt
	out.RTT, out.Via = rtt, "probe"
	echoRTT, err := s.cfg.Echo(ctx, r.Overlay)
	switch {
	case err == nil:
		out.RTT, out.Via = echoRTT, "data"
	case errors.Is(err, errors.ErrUnsupported): // this gateway cannot send echo requests, so the result of the probe stands
	default:
		return out, fmt.Errorf("ping %s: %w", c.Gateway, s.explainLoss(ctx, r.Overlay, err))
	}
	return out, nil
}

// explainLoss returns the error for a gateway that answers probes but not echo requests. Unless the caller has cancelled
// the ping, it asks whether an ACL denies the echo requests. The question gets its own timeout, because ctx has usually
// expired.
func (s *Service) explainLoss(ctx context.Context, to netip.Addr, loss error) error {
	if !errors.Is(loss, context.Canceled) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), peerapi.Timeout)
		defer cancel()
		if v, err := s.cfg.ACL.Evaluate(ctx, meshtypes.Flow{From: s.cfg.Self.Overlay, To: to, Protocol: "icmp"}); err == nil && !v.Allow {
			if v.Line != 0 {
				v.Rule = fmt.Sprintf("line %d: %s", v.Line, v.Rule)
			}
			return fmt.Errorf("%w of %s: %s", ErrDenied, v.Organisation, v.Rule)
		}
	}
	return fmt.Errorf("the path answers, the data path does not: %w", loss)
}

// Probe sends one probe on the current path to a gateway, and waits for its reply.
func (s *Service) Probe(ctx context.Context, id trust.GatewayID) error {
	_, err := s.probe(ctx, id)
	return err
}

// probe measures one round trip on the current path. It registers a random challenge and sends the probe. ProbeReply then
// delivers the arrival time of the reply with that challenge.
func (s *Service) probe(ctx context.Context, id trust.GatewayID) (time.Duration, error) {
	p, ok := s.cfg.Prober.Path(id)
	if !ok {
		return 0, peers.ErrNoPath
	}
	var challenge [16]byte
	if _, err := rand.Read(challenge[:]); err != nil {
		return 0, err
	}
	reply := s.expect(id, challenge)
	defer s.forget(challenge)
	sent := time.Now()
	if err := s.cfg.Port.SendProbe(id, p.Via, challenge, link.ProbeSize); err != nil {
		return 0, err
	}
	select {
	case at := <-reply:
		return at.Sub(sent), nil
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-s.cfg.Stopped:
		return 0, loop.ErrClosed
	}
}

// pendingProbe is a probe that waits for its reply.
type pendingProbe struct {
	peer  trust.GatewayID
	reply chan time.Time // receives the arrival time of the reply; buffered
}

// ProbeReply consumes the reply to a probe of this package. It returns false for other replies, which belong to path.Prober.
func (s *Service) ProbeReply(peer trust.GatewayID, challenge [16]byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, ok := s.pending[challenge]
	if !ok || p.peer != peer {
		return false
	}
	delete(s.pending, challenge)
	p.reply <- time.Now()
	return true
}

// expect returns a channel for the arrival time of the reply to a challenge. The caller must call forget.
func (s *Service) expect(id trust.GatewayID, challenge [16]byte) <-chan time.Time {
	p := pendingProbe{peer: id, reply: make(chan time.Time, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending[challenge] = p
	return p.reply
}

func (s *Service) forget(challenge [16]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pending, challenge)
}
