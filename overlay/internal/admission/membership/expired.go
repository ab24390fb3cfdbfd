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
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// A gateway whose certificate has expired has no peers and no peer API. Package introduce takes its renewal request
// to any gateway, which forwards it to an issuer. A gateway whose introduction was refused sends the same request,
// to learn of its revocation or of a new root CA.

// RenewalRequest returns this gateway's signed request, for HandleRenewalRequest at another gateway.
func (s *Service) RenewalRequest() ([]byte, error) {
	if s.removed() {
		return nil, trust.ErrRevoked
	}
	return trust.RenewalRequest{Chain: s.self.Chain(), Time: s.self.Now().Truncate(time.Second)}.Sign(s.self.Mesh, s.self.Keys.Identity)
}

// removed reports whether this gateway is revoked, and not only the issuing key of its certificate.
func (s *Service) removed() bool { return len(s.registry.RevocationsAgainst(s.self.Chain())) > 0 }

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
		s.warnUnrenewed(err)
	}
	return err
}

func (s *Service) acceptReply(raw []byte) error {
	reply, err := trust.DecodeRenewalReply(raw)
	if err != nil {
		s.report.Count("renewal.format")
		return err
	}
	if err := s.registry.MergeRevocations(slices.Concat(reply.Epochs, reply.Revocations)); err != nil {
		return err
	}
	if reply.Successor != nil {
		_, _ = s.registry.Offer(reply.Successor, peers.FromIntroduction) // the registry counts a bad one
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
	if s.refusal != nil {
		return s.refusal
	}
	return errors.New("no gateway of the mesh answers; fix: start an issuer, or add the address of a running gateway to the seeds")
}

// HandleRenewalRequest answers a RenewalRequest from the enrolment stream. A host without the identity key of a
// certificate of this mesh gets no reply.
func (s *Service) HandleRenewalRequest(ctx context.Context, raw []byte) ([]byte, error) {
	return s.answerRenewal(ctx, raw, true)
}

// HandleRenewExpired answers peerapi.OpRenewExpired, with which a member forwards a RenewalRequest, or a leaf sends its own.
func (s *Service) HandleRenewExpired(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) (err error) {
	r, known := s.registry.Get(from)
	resp.Object, err = s.answerRenewal(ctx, req.Object, known && r.Leaf())
	return err
}

func (s *Service) answerRenewal(ctx context.Context, raw []byte, forward bool) ([]byte, error) {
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
		reply, err = s.answerLeaf(ctx, q.Chain, raw, forward)
	} else {
		reply, err = s.checkRenewal(q)
	}
	switch i := s.Issuer(); {
	case err != nil || q.Chain.Certificate.Leaf:
	case i != nil && i.Delegation().Kin(q.Chain.Delegation) && !s.registry.Revoked(s.self.Chain()):
		reply, err = s.renewExpired(ctx, q.Chain, raw)
	case forward:
		reply, err = s.forwardRenewal(ctx, q.Chain, raw)
	default: // no refusal: an issuer may only want to know of revocations
		reply.Reason = ca.ErrNotIssuer.Error()
	}
	if err != nil {
		s.report.Count("renewal.refused")
		reply.Reason = err.Error()
	}
	if epochs := s.self.Root.Epochs(); len(epochs) > len(reply.Epochs) {
		reply.Epochs = epochs
	}
	return reply.Encode()
}

// checkRenewal refuses what needs no issuer to refuse. The reply has the proof.
func (s *Service) checkRenewal(q *trust.RenewalRequest) (trust.RenewalReply, error) {
	c := q.Chain.Certificate
	now := s.self.Now()
	asking := &record.Record{Chain: q.Chain}
	if revocations := s.registry.RevocationsAgainst(q.Chain); len(revocations) > 0 {
		return trust.RenewalReply{Revocations: revocations}, errors.New("this gateway was removed from the mesh")
	}
	if q.Time.Sub(now).Abs() > trust.Tolerance {
		return trust.RenewalReply{}, fmt.Errorf("the clock of %s says %s", s.self.Certificate().Gateway, now.UTC().Format(time.DateTime))
	}
	for _, r := range s.registry.Members() {
		if other := r.Chain.Certificate; other.Gateway == c.Gateway && other.Identity != c.Identity && r.Supersedes(asking) {
			return trust.RenewalReply{Successor: r.Raw}, errors.New("another machine has replaced this gateway")
		}
	}
	switch {
	case c.Ephemeral:
		return trust.RenewalReply{}, errors.New("an ephemeral member must join again")
	case !errors.Is(s.self.Root.ValidAt(q.Chain, now), trust.ErrExpired) && !s.registry.KeyRevoked(q.Chain.Delegation):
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
	s.fetchRevocations(ctx, request)
	chain, err := i.Renew(old, s.self.Now())
	if err != nil {
		s.report.Refuse(name, "no renewal of its expired certificate: %v", err)
		reply.Revocations = i.ProveRemoval(old.Certificate, s.self.Now())
		return reply, err
	}
	c := chain.Certificate
	s.report.Audit(telemetry.Certified, name, c.Site, "expired %s, renewed here until %s",
		old.Certificate.NotAfter.UTC().Format(time.RFC3339), c.NotAfter.UTC().Format(time.RFC3339))
	return trust.RenewalReply{Delegation: chain.Delegation.Raw(), Certificate: c.Raw()}, nil
}

// forwardRenewal asks the issuers of the chain's organisation that are up, until one decides.
func (s *Service) forwardRenewal(ctx context.Context, chain trust.Chain, raw []byte) (reply trust.RenewalReply, err error) {
	err = fmt.Errorf("%s reaches no issuer; fix: start one, or recover the mesh (meshd recover, or Trust.Recover in Go)",
		s.self.Certificate().Gateway)
	for _, r := range s.registry.Members() {
		if !s.registry.IsIssuer(r) || !r.Chain.Delegation.Kin(chain.Delegation) || !s.peers.Alive(r.ID) {
			continue
		}
		s.report.Count("renewal.forwarded")
		asking, cancel := context.WithTimeout(ctx, 2*peerapi.Timeout) // an issuer that has just started catches up first
		resp, failed := s.api.Ask(asking, r.ID, peerapi.Request{Op: peerapi.OpRenewExpired, Object: raw})
		cancel()
		if failed != nil {
			err = fmt.Errorf("issuer %s: %s", r.Chain.Certificate.Gateway, peerapi.Explain(failed))
		} else if reply, err = trust.DecodeRenewalReply(resp.Object); reply.Certificate != nil || reply.Revocations != nil {
			break
		}
	}
	return reply, err
}
