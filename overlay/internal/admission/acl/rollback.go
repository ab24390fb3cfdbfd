package acl

import (
	"context"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// reportRollbacks notifies each live gateway that has gone back to an older ACL, as after a restore from a backup.
// The request has that gateway's own earlier record, which proves to the gateway that it once had a later ACL.
func (s *Service) reportRollbacks(ctx context.Context) {
	earlier := slices.DeleteFunc(s.cfg.Registry.RolledBack(), func(r *record.Record) bool { return !s.cfg.Peers.Alive(r.ID) })
	request := func(i int) peerapi.Request { return peerapi.Request{Op: peerapi.OpRollback, Object: earlier[i].Raw} }
	for i, result := range s.cfg.API.AskAll(ctx, s.cfg.API.TimeoutForAll(peerapi.Timeout, earlier), earlier, request) {
		if result.Err == nil || peerapi.IsUnknownOp(result.Err) {
			s.cfg.Registry.RollbackReported(earlier[i].ID)
		}
	}
}

// HandleRollback answers peerapi.OpRollback. Any member may send it, because the record has this gateway's signature.
func (s *Service) HandleRollback(_ context.Context, from trust.GatewayID, req peerapi.Request, _ *peerapi.Response) error {
	if err := s.cfg.Registry.OfferEarlierRecord(req.Object); err != nil {
		s.cfg.Report.Count("api.refused")
		s.cfg.Report.Refuse(s.cfg.Registry.NameOf(from), "an earlier record of this gateway: %v", err)
		return err
	}
	s.cfg.Listener.PolicyChanged()
	s.Trigger()
	return nil
}
