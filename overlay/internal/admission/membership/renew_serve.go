package membership

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// HandleRenew answers peerapi.OpRenew and peerapi.OpRotate with the member's next certificate.
// For OpRotate, the certificate names the member's new identity key, once the member has proved that it holds that key.
func (s *Service) HandleRenew(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	i, err := s.ReadyIssuer(ctx)
	if err != nil {
		return err
	}
	r, ok := s.registry.Get(from)
	if !ok || !s.registry.SameOrganisation(r) || s.revocations.Revoked(r.Chain) {
		return peers.ErrUnknownGateway
	}
	name := r.Chain.Certificate.Gateway
	if err := s.limitRenewals(name); err != nil {
		return err
	}
	identity := r.Chain.Certificate.Identity
	kind := meshtypes.EventCertified
	if req.Op == peerapi.OpRotate {
		if !s.provesNewKey(req.Object, identity) {
			s.report.Count("api.refused")
			s.report.Refuse(name, "it asked for a key that it does not have")
			return trust.ErrSignature
		}
		identity = trust.IdentityKey(req.Object)
		kind = meshtypes.EventRotated
		defer s.ledgerChanged()
	}
	chain, err := i.RenewAs(r.Chain, identity, s.self.Now())
	if err != nil {
		s.report.Refuse(name, "no renewal: %v", err)
		return err
	}
	c := chain.Certificate
	if !c.Ephemeral {
		s.report.Audit(kind, c.Gateway, c.Site, "renewed here until %s", c.NotAfter.UTC().Format(time.RFC3339))
	}
	resp.Delegation = base64.StdEncoding.EncodeToString(chain.Delegation.Raw())
	resp.Certificate = base64.StdEncoding.EncodeToString(c.Raw())
	return nil
}

// provesNewKey verifies the object of a peerapi.OpRotate request: a new identity key, followed by that key's signature
// over the rotation proof for the current key.
func (s *Service) provesNewKey(object []byte, current trust.IdentityKey) bool {
	const keySize = len(current)
	// The zero key means "none" in certificates and the ledger. It has a small order, so a signature proves nothing.
	if len(object) < keySize || trust.IdentityKey(object) == (trust.IdentityKey{}) {
		return false
	}
	return ed25519.Verify(object[:keySize], trust.RotationProof(s.self.Mesh, current), object[keySize:])
}

// limitRenewals counts a renewal against a member's rate limit, and returns an error if the limit is exceeded.
func (s *Service) limitRenewals(name string) error {
	limit, _ := s.renewalLimits.LoadOrStore(name, rate.NewLimiter(rate.Every(time.Minute), renewBurst))
	if !limit.(*rate.Limiter).Allow() {
		s.report.Count("api.limited")
		return errors.New("too many renewals; there is one more each minute")
	}
	return nil
}

// renewBurst is the burst of a member's rate limit for renewals. It allows one certificate for each prefix that can be
// granted. Each certificate costs a signature and a disk write.
const renewBurst = 64
