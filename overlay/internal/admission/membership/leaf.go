package membership

import (
	"context"
	"errors"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// A leaf has no session with an issuer. It renews as an expired gateway does (expired.go): it sends a RenewalRequest to
// one of its home gateways, which forwards the request to an issuer.

// renewLeaf gets the next certificate of this leaf. It tries up to record.MaxHomes home gateways that are up.
func (s *Service) renewLeaf(ctx context.Context) error {
	request, err := s.RenewalRequest()
	if err != nil {
		return err
	}
	err = errors.New("no gateway that serves leaves answers")
	homes := slices.DeleteFunc(s.registry.HomesFor(s.self.Chain()), func(r *record.Record) bool { return !s.peers.Alive(r.ID) })
	for _, r := range homes[:min(len(homes), record.MaxHomes)] {
		asking, cancel := context.WithTimeout(ctx, s.api.TimeoutFor(3*peerapi.Timeout, r.ID))
		var resp peerapi.Response
		resp, err = s.api.Ask(asking, r.ID, peerapi.Request{Op: peerapi.OpRenewExpired, Object: request})
		cancel()
		if err == nil {
			err = s.acceptReply(resp.Object)
		}
		if err == nil {
			break
		}
	}
	return err
}

// answerLeaf answers the verified renewal request of a leaf, whose certificate need not have expired. This gateway renews
// the certificate if it can, and else passes the request to an issuer if mayForward is set.
func (s *Service) answerLeaf(ctx context.Context, old trust.Chain, request []byte, mayForward bool) (reply trust.RenewalReply, err error) {
	reply.Revocations = s.revocations.Against(old)
	if len(reply.Revocations) > 0 {
		return reply, errors.New("this leaf was removed from the mesh")
	}
	i, err := s.ReadyIssuer(ctx)
	if err != nil || !s.canRenew(i, old) {
		if !mayForward {
			return reply, ca.ErrNotIssuer
		}
		return s.forwardRenewal(ctx, old, request)
	}
	if err := s.limitRenewals(old.Certificate.Gateway); err != nil {
		return reply, err
	}
	chain, err := i.Renew(old, s.self.Now())
	if err != nil {
		s.report.Refuse(old.Certificate.Gateway, "no renewal: %v", err)
		return reply, err
	}
	return trust.RenewalReply{Delegation: chain.Delegation.Raw(), Certificate: chain.Certificate.Raw()}, nil
}
