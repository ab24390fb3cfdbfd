package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// A gateway whose certificate has expired has no peers and no peer API, so it cannot ask an issuer for a renewal in the
// usual way. It renews like this instead:
//
//  1. The gateway signs a request with its identity key (RenewalRequest). Package introduce takes the request to any
//     running gateway.
//  2. That gateway refuses the request, renews the certificate itself, or forwards the request to an issuer (answerRenewal).
//  3. The reply has either a certificate or a reason, and may prove that the requester was removed (AcceptRenewalReply).
//
// Two other senders use the same request. A leaf always renews this way. A gateway that another gateway has refused as
// a peer sends the request to learn of its revocation or of a new root CA.

// RenewalRequest returns this gateway's signed request, for HandleRenewalRequest at another gateway.
func (s *Service) RenewalRequest() ([]byte, error) {
	if s.removed() {
		return nil, trust.ErrRevoked
	}
	return trust.RenewalRequest{Chain: s.self.Chain(), Time: s.self.Now().Truncate(time.Second)}.Sign(s.self.Mesh, s.self.Keys.Identity)
}

// removed reports whether a revocation covers this gateway itself. A revoked issuing key alone does not count.
func (s *Service) removed() bool { return len(s.revocations.Against(s.self.Chain())) > 0 }

// AcceptRenewalReply verifies and applies the reply to a RenewalRequest. It returns nil if the certificate is renewed.
func (s *Service) AcceptRenewalReply(raw []byte) error {
	s.renewMu.Lock()
	defer s.renewMu.Unlock()
	err := s.acceptReply(raw)
	if err == nil {
		s.lastRenewal = time.Now()
		s.refusal = nil
		s.warnUnrenewed(nil)
	} else if s.self.Expired() {
		s.refusal = err
		s.warnUnrenewed(s.errExpired())
	}
	return err
}

// acceptReply applies a renewal reply. It first merges what the reply proves: new epochs, revocations, and the record
// of a successor, which is another machine that has taken over this gateway's name. It then adopts the new certificate.
// A reply without a certificate is an error.
func (s *Service) acceptReply(raw []byte) error {
	reply, err := trust.DecodeRenewalReply(raw)
	if err != nil {
		s.report.Count("renewal.format")
		return err
	}
	if err := s.revocations.Merge(slices.Concat(reply.Epochs, reply.Revocations)); err != nil {
		return err
	}
	if reply.Successor != nil {
		_, _ = s.registry.Offer(reply.Successor, peers.FromIntroduction) // the registry counts an invalid record
	}
	if reply.Certificate == nil {
		return fmt.Errorf("a peer answered %q", reply.Reason)
	}
	chain, err := trust.DecodeChain(reply.Delegation, reply.Certificate)
	if err != nil {
		return err
	}
	return s.adopt("an issuer", chain)
}

// errExpired returns why an expired certificate is not renewed yet. The caller holds renewMu.
func (s *Service) errExpired() error {
	if c := s.self.Certificate(); s.Issuer() == nil && s.self.Now().After(c.NotAfter.Add(state.RenewalGrace)) {
		return fmt.Errorf("no issuer renews it after more than a year; fix: set the clock if it is wrong; else get a new ticket on an issuer "+
			"(meshd replace %s), move the state directory away, and run meshd join or start the Go program with that ticket", c.Gateway)
	}
	if s.refusal != nil {
		return s.refusal
	}
	return errors.New("no gateway of the mesh answers; fix: start an issuer, or add the address of a running gateway to the seeds")
}

// HandleRenewalRequest answers a RenewalRequest from the enrolment stream. A host without the identity key of a
// certificate of this mesh gets no reply.
func (s *Service) HandleRenewalRequest(ctx context.Context, raw []byte) ([]byte, error) {
	const mayForward = true // the request comes straight from the requester
	return s.answerRenewal(ctx, raw, mayForward)
}

// HandleRenewExpired answers peerapi.OpRenewExpired. The sender is either a member that forwards the RenewalRequest of
// another gateway, or a leaf with its own request. Only the request of a leaf may be forwarded again.
func (s *Service) HandleRenewExpired(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) (err error) {
	r, known := s.registry.Get(from)
	mayForward := known && r.Leaf()
	resp.Object, err = s.answerRenewal(ctx, req.Object, mayForward)
	return err
}

// answerRenewal returns the encoded reply to a RenewalRequest. This gateway renews the certificate if it can, and else
// passes the request to an issuer if mayForward is set. A refusal is a reply with a reason; only a request that is
// malformed or fails verification gets no reply.
func (s *Service) answerRenewal(ctx context.Context, raw []byte, mayForward bool) ([]byte, error) {
	q, err := trust.DecodeRenewalRequest(raw)
	if err == nil {
		err = q.Verify(s.self.Root)
	}
	if err != nil {
		s.report.Count("renewal.refused")
		return nil, err
	}
	var reply trust.RenewalReply
	if q.Chain.Certificate.Leaf {
		reply, err = s.answerLeaf(ctx, q.Chain, raw, mayForward)
	} else {
		reply, err = s.checkRenewal(q)
	}
	switch i := s.Issuer(); {
	case err != nil || q.Chain.Certificate.Leaf: // checkRenewal has refused, or answerLeaf has done all the work
	case i != nil && s.canRenew(i, q.Chain):
		reply, err = s.renewExpired(ctx, q.Chain, raw)
	case mayForward:
		reply, err = s.forwardRenewal(ctx, q.Chain, raw)
	default: // not counted as a refusal, because the sender may be an issuer that only wants revocations (fetchRevocations)
		reply.Reason = ca.ErrNotIssuer.Error()
	}
	if err != nil {
		s.report.Count("renewal.refused")
		reply.Reason = err.Error()
	}
	// The requester may have missed a recovery, and needs all epochs to verify a certificate of the new root CA.
	if epochs := s.self.Root.Epochs(); len(epochs) > len(reply.Epochs) {
		reply.Epochs = epochs
	}
	return reply.Encode()
}

// canRenew reports whether this gateway's issuer i is responsible for a chain, and this gateway is not revoked.
func (s *Service) canRenew(i *ca.Issuer, chain trust.Chain) bool {
	return i.Delegation().SameOrganisation(chain.Delegation) && !s.revocations.Revoked(s.self.Chain())
}

// checkRenewal does the checks of a renewal request that need no ledger, so that any gateway can refuse the request.
// If the requester was removed or replaced, the reply has the revocations or the successor's record as proof.
func (s *Service) checkRenewal(q *trust.RenewalRequest) (trust.RenewalReply, error) {
	c := q.Chain.Certificate
	now := s.self.Now()
	asking := &record.Record{Chain: q.Chain}
	if revocations := s.revocations.Against(q.Chain); len(revocations) > 0 {
		return trust.RenewalReply{Revocations: revocations}, errors.New("this gateway was removed from the mesh")
	}
	if q.Time.Sub(now).Abs() > trust.Tolerance {
		return trust.RenewalReply{}, fmt.Errorf("the clock of %s says %s", s.self.Certificate().Gateway, now.UTC().Format(time.DateTime))
	}
	// Refuse the requester if a later certificate gives its name to another identity key.
	for _, r := range s.registry.Members() {
		other := r.Chain.Certificate
		sameNameOtherKey := other.Gateway == c.Gateway && other.Identity != c.Identity
		if sameNameOtherKey && r.Supersedes(asking) {
			return trust.RenewalReply{Successor: r.Raw}, errors.New("another machine has replaced this gateway")
		}
	}
	// This kind of renewal is only for a certificate that has expired, or whose issuing key is revoked.
	switch {
	case c.Ephemeral:
		return trust.RenewalReply{}, errors.New("an ephemeral member must join again")
	case !errors.Is(s.self.Root.ValidAt(q.Chain, now), trust.ErrExpired) && !s.revocations.KeyRevoked(q.Chain.Delegation):
		return trust.RenewalReply{}, errors.New("the certificate has not expired")
	}
	return trust.RenewalReply{}, nil
}

// renewExpired signs the next certificate, unless the ledger says that the gateway is no member.
func (s *Service) renewExpired(ctx context.Context, old trust.Chain, request []byte) (reply trust.RenewalReply, err error) {
	name := old.Certificate.Gateway
	if err := s.limitRenewals(name); err != nil {
		return reply, err
	}
	i, err := s.ReadyIssuer(ctx)
	if err != nil {
		return reply, err
	}
	s.fetchRevocations(ctx, request) // other members may know of a removal that the ledger lacks
	chain, err := i.Renew(old, s.self.Now())
	if err != nil {
		s.report.Refuse(name, "no renewal of its expired certificate: %v", err)
		reply.Revocations = i.ProveRemoval(old.Certificate, s.self.Now())
		return reply, err
	}
	c := chain.Certificate
	s.report.Audit(meshtypes.EventCertified, name, c.Site, "expired %s, renewed here until %s",
		old.Certificate.NotAfter.UTC().Format(time.RFC3339), c.NotAfter.UTC().Format(time.RFC3339))
	return trust.RenewalReply{Delegation: chain.Delegation.Raw(), Certificate: c.Raw()}, nil
}

// forwardRenewal passes a renewal request to the running issuers of the chain's organisation, one after the other,
// until an issuer answers with a certificate or with revocations. Otherwise it returns the last result.
func (s *Service) forwardRenewal(ctx context.Context, chain trust.Chain, raw []byte) (reply trust.RenewalReply, err error) {
	err = fmt.Errorf("%s reaches no issuer; fix: start one, or recover the mesh (meshd recover, or Trust.Recover in Go)",
		s.self.Certificate().Gateway)
	for _, r := range s.registry.Members() {
		if !s.registry.IsIssuer(r) || !r.Chain.Delegation.SameOrganisation(chain.Delegation) || !s.peers.Alive(r.ID) {
			continue
		}
		s.report.Count("renewal.forwarded")
		asking, cancel := context.WithTimeout(ctx, 2*peerapi.Timeout) // an issuer that has just started catches up first
		resp, failed := s.api.Ask(asking, r.ID, peerapi.Request{Op: peerapi.OpRenewExpired, Object: raw})
		cancel()
		if failed != nil {
			err = fmt.Errorf("issuer %s: %s", r.Chain.Certificate.Gateway, peerapi.Explain(failed))
			continue
		}
		reply, err = trust.DecodeRenewalReply(resp.Object)
		if reply.Certificate != nil || reply.Revocations != nil {
			break
		}
	}
	return reply, err
}
