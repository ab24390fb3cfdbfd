package connsync

import (
	"context"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// AskForwarding returns what the other gateways of this site say about their traffic (docs/dev/forwarding-test.md).
func (s *Service) AskForwarding(ctx context.Context) (answers [][2]peerapi.Forwarding) {
	others := slices.DeleteFunc(s.cfg.Registry.All(), func(r *record.Record) bool { return !s.sharesLAN(r) || !s.cfg.Peers.Alive(r.ID) })
	for _, result := range s.cfg.API.AskAll(ctx, time.Second, others, peerapi.Same(peerapi.Request{Op: peerapi.OpForwarding})) {
		if f := result.Response.Forwarding; f != nil {
			answers = append(answers, *f)
		}
	}
	return answers
}

// HandleForwarding answers peerapi.OpForwarding with own.
func (s *Service) HandleForwarding(from trust.GatewayID, own *[2]peerapi.Forwarding, resp *peerapi.Response) error {
	if r, known := s.cfg.Registry.Get(from); !known || !s.sharesLAN(r) {
		s.cfg.Report.Count("api.refused")
		return errOtherSite
	}
	resp.Forwarding = own
	return nil
}
