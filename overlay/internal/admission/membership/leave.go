package membership

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Leave asks another issuer to revoke this gateway, and deletes this gateway's issuing key if it has one.
func (s *Service) Leave(ctx context.Context) error {
	if err := loop.Closed(s.stopped); err != nil {
		return err
	}
	if s.self.Certificate().Ephemeral {
		return errEphemeral
	}
	if !s.revocations.Revoked(s.self.Chain()) {
		err := s.tryIssuers(func(id trust.GatewayID) error {
			ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
			defer cancel()
			resp, err := s.api.Ask(ctx, id, peerapi.Request{Op: peerapi.OpLeave})
			if err != nil {
				return err
			}
			return s.revocations.Merge([][]byte{resp.Object})
		})
		if err != nil {
			return err
		}
	}
	s.issuer.Store(nil)
	s.self.SetIssuingKey(nil)
	return s.self.Store.Delete(state.FileIssuer)
}

// HandleLeave answers peerapi.OpLeave with the revocation of the gateway that asks. It only stores the revocation, and
// leaves the rest to enforceLeaves: enforcement would close the stream before the response is sent.
func (s *Service) HandleLeave(_ context.Context, from trust.GatewayID, _ peerapi.Request, resp *peerapi.Response) error {
	s.leaveMu.Lock()
	defer s.leaveMu.Unlock()
	i := s.Issuer()
	if i == nil {
		return ca.ErrNotIssuer
	}
	r, ok := s.registry.Get(from)
	if !ok || s.revocations.Revoked(r.Chain) || !r.Chain.Delegation.SameOrganisation(i.Delegation()) {
		return peers.ErrUnknownGateway
	}
	c := r.Chain.Certificate
	if c.Ephemeral {
		return errEphemeral
	}
	// Turn the member into a tombstone, and sign the revocation for that tombstone.
	leaving := ca.Member{Identity: c.Identity, Origin: c.Origin}
	leaving.Member = meshtypes.Member{Gateway: c.Gateway, Site: c.Site, NotAfter: c.NotAfter}
	if err := i.Release([]ca.Member{leaving}, nil); err != nil {
		return err
	}
	fresh, err := s.signRevocations(i)
	s.leaving = append(s.leaving, fresh...)
	s.ledgerChanged()
	proof := s.revocations.Against(r.Chain)
	if len(proof) == 0 { // an error of signRevocations matters only if this gateway's revocation is missing
		return err
	}
	resp.Object = proof[0]
	s.report.Audit(meshtypes.EventRemoved, c.Gateway, c.Site, "it has left")
	return nil
}

// enforceLeaves enforces the revocations of HandleLeave, after a pause for the responses to arrive.
func (s *Service) enforceLeaves(ctx context.Context) {
	s.leaveMu.Lock()
	leaving := s.leaving
	s.leaving = nil
	s.leaveMu.Unlock()
	if len(leaving) > 0 {
		loop.Sleep(ctx, time.Second)
		s.revocations.Enforce(leaving)
	}
}
