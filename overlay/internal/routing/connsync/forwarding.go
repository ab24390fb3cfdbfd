package connsync

import (
	"context"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// forwardingTimeout leaves a busy gateway the time to run the forwarding test.
const forwardingTimeout = 3 * time.Second

// AskForwarding asks each other live gateway of this site to run the forwarding test (docs/dev/forwarding-test.md).
// It returns one element for each gateway, which is nil if the gateway has not answered.
func (s *Service) AskForwarding(ctx context.Context, query peerapi.ForwardingQuery) (answers []*[2]peerapi.Forwarding) {
	others := slices.DeleteFunc(s.cfg.Registry.All(), func(r *record.Record) bool { return !s.sharesLAN(r) || !s.cfg.Peers.Alive(r.ID) })
	for _, result := range s.cfg.API.AskAll(ctx, forwardingTimeout, others, peerapi.Same(peerapi.Request{Op: peerapi.OpForwarding, Forwarding: query})) {
		answers = append(answers, result.Response.Forwarding)
	}
	return answers
}

// HandleForwarding answers peerapi.OpForwarding with the result of answer. It refuses all but the other gateways of this site.
func (s *Service) HandleForwarding(from trust.GatewayID, answer func() *[2]peerapi.Forwarding, resp *peerapi.Response) error {
	if r, known := s.cfg.Registry.Get(from); !known || !s.sharesLAN(r) {
		s.cfg.Report.Count("api.refused")
		return errOtherSite
	}
	resp.Forwarding = answer()
	return nil
}
