package membership

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// renewPause is the minimum time between two renewals that are due to the certificate's age. Without the pause, a
// gateway whose clock is ahead would renew all the time, because every certificate looks old there.
const renewPause = 12 * time.Hour

// renewIfDue replaces this gateway's certificate if one of two conditions holds:
//
//   - The renewal is urgent: the certificate is unusable, or has no sequence numbers left for new records.
//   - The renewal is due: Certificate.RenewalDue has passed, and the last renewal is at least renewPause ago. For a
//     short-lived certificate, that pause is a quarter of the lifetime.
func (s *Service) renewIfDue(ctx context.Context) {
	s.renewMu.Lock()
	defer s.renewMu.Unlock()
	c := s.self.Certificate()
	now := s.self.Now()
	urgent := s.listener.SequenceExhausted() || s.unusable(now)
	lifetime := c.NotAfter.Sub(c.NotBefore)
	// For an ephemeral certificate, the time since the last renewal counts too. If the clock here were some minutes behind,
	// the short-lived certificate would otherwise expire unrenewed.
	heldForHalfLife := func() bool { return c.Ephemeral && time.Since(s.lastRenewal) >= lifetime/2 }
	old := s.renewalDue() || heldForHalfLife()
	due := old && time.Since(s.lastRenewal) >= min(renewPause, lifetime/4)
	if !urgent && !due {
		s.report.Warn(check.Renew, "") // the certificate may have been renewed for another reason
		return
	}
	if s.self.Expired() && s.Issuer() == nil {
		// An expired gateway has no peer to ask. Package introduce sends its renewal requests (expired.go).
		s.warnUnrenewed(s.errExpired())
		return
	}
	err := s.renew(ctx)
	if err == nil {
		s.lastRenewal = time.Now()
	}
	s.warnUnrenewed(err)
}

// warnUnrenewed shows the error of a renewal as a warning in the status. nil clears the warning.
func (s *Service) warnUnrenewed(err error) {
	c := s.self.Certificate()
	now := s.self.Now()
	if err != nil && now.After(c.NotAfter) {
		err = fmt.Errorf("%w; it has expired by the clock here, which says %s", err, now.UTC().Format(time.DateTime))
	}
	s.report.WarnIf(check.Renew, fmt.Sprintf("certificate ends %s and could not be renewed yet", c.NotAfter.Format(time.DateTime)), err)
}

// unusable reports whether this gateway's certificate is outdated, has expired, or was signed here while the clock was ahead.
func (s *Service) unusable(now time.Time) bool {
	if s.outdated() || s.self.Expired() {
		return true
	}
	return s.self.SelfIssued() && ca.NotYetValid(s.self.Certificate(), now)
}

// outdated reports whether a change of CA keys calls for a new certificate of this gateway. There are three cases:
//
//   - The certificate's issuing key is revoked, and this gateway is no issuer and was not removed.
//   - The certificate is from a root CA that a recovery has replaced.
//   - This gateway is an issuer, but another key has signed the certificate. Peers recognise an issuer only by a
//     certificate that its own issuing key has signed.
func (s *Service) outdated() bool {
	d := s.self.Chain().Delegation
	i := s.Issuer()
	if s.revocations.KeyRevoked(d) && i == nil && !s.removed() {
		return true
	}
	if d.Epoch < s.self.Root.Epoch() {
		return true
	}
	return i != nil && d.Key != i.Delegation().Key
}

// Resume completes what the last run left unfinished, and lets an issuer replace its own certificate if peers would
// reject it. Call it before the first record is published; it does not call the listener. A full disk is no error.
func (s *Service) Resume() error {
	if err := s.resumeRecovery(); err != nil {
		return err
	}
	s.finishRotation()
	now := s.self.Now()
	i := s.Issuer()
	if i != nil && !i.IsRevoked(s.self.Certificate().Identity) {
		// The last run may have stored tombstones without their revocations. After a failure, reconcile retries and warns.
		_, _ = s.signRevocations(i)
	}
	if i == nil || !s.unusable(now) {
		return nil
	}
	chain, err := i.Renew(s.self.Chain(), now)
	if err == nil {
		err = s.store(s.self.Certificate().Gateway, chain)
	}
	s.warnUnrenewed(err) // Upkeep retries
	return nil
}

// renew gets the next certificate from this gateway's issuing key, or else from any issuer.
func (s *Service) renew(ctx context.Context) error {
	if s.self.Certificate().Leaf {
		return s.renewLeaf(ctx)
	}
	if i := s.Issuer(); i != nil {
		chain, err := i.Renew(s.self.Chain(), s.self.Now())
		if err != nil {
			return err
		}
		return s.adopt(s.self.Certificate().Gateway, chain)
	}
	return s.tryIssuers(func(id trust.GatewayID) error { return s.renewAt(ctx, id) })
}

// renewAt gets the next certificate from one particular issuer.
func (s *Service) renewAt(ctx context.Context, issuer trust.GatewayID) error {
	chain, err := s.fetchChain(ctx, issuer, peerapi.Request{Op: peerapi.OpRenew})
	if err != nil {
		return err
	}
	return s.adopt(s.registry.NameOf(issuer), chain)
}

// fetchChain requests a certificate chain from an issuer. The caller must verify the chain.
func (s *Service) fetchChain(ctx context.Context, issuer trust.GatewayID, req peerapi.Request) (trust.Chain, error) {
	ctx, cancel := context.WithTimeout(ctx, s.api.TimeoutFor(peerapi.Timeout, issuer))
	defer cancel()
	resp, err := s.api.Ask(ctx, issuer, req)
	delegation, badDelegation := base64.StdEncoding.DecodeString(resp.Delegation)
	certificate, badCertificate := base64.StdEncoding.DecodeString(resp.Certificate)
	if err := errors.Join(err, badDelegation, badCertificate); err != nil {
		return trust.Chain{}, err
	}
	return trust.DecodeChain(delegation, certificate)
}

// adopt verifies and stores a renewed certificate, and tells the listener. from names the issuer in the audit log.
func (s *Service) adopt(from string, chain trust.Chain) error {
	before := s.self.Granted()
	if err := s.store(from, chain); err != nil {
		return err
	}
	return s.listener.CertificateChanged(before)
}

// store verifies a renewed certificate and makes it the current one. It does not tell the listener.
func (s *Service) store(from string, chain trust.Chain) error {
	if s.revocations.KeyRevoked(chain.Delegation) {
		return fmt.Errorf("the issuing key of the new certificate is %w", trust.ErrRevoked)
	}
	if err := s.self.Adopt(chain.Delegation.Raw(), chain.Certificate.Raw()); err != nil {
		return err
	}
	c := s.self.Certificate()
	if c.Ephemeral {
		return nil // an ephemeral member renews too often for the log and the audit log
	}
	s.report.Log.Info("certificate renewed", "generation", c.Generation)
	s.report.Audit(meshtypes.EventCertified, c.Gateway, c.Site, "renewed by %s until %s", from, c.NotAfter.UTC().Format(time.RFC3339))
	return nil
}

// tryIssuers calls ask for each other issuer until a call succeeds. Issuers that answer probes come first.
// If all calls fail, the error lists the reason of each issuer.
func (s *Service) tryIssuers(ask func(trust.GatewayID) error) error {
	var ids []trust.GatewayID
	for _, r := range s.registry.Issuers() {
		if r.ID == s.self.ID {
			continue
		}
		if s.peers.Alive(r.ID) {
			ids = slices.Insert(ids, 0, r.ID)
		} else {
			ids = append(ids, r.ID)
		}
	}
	failed := errors.New("no other issuer is known")
	for n, id := range ids {
		err := ask(id)
		if err != nil && !s.peers.Alive(id) {
			err = fmt.Errorf("it does not answer: %w", err)
		}
		switch {
		case err == nil:
			return nil
		case n == 0:
			failed = fmt.Errorf("issuer %s: %w", s.registry.NameOf(id), err)
		default:
			failed = fmt.Errorf("%w; issuer %s: %w", failed, s.registry.NameOf(id), err)
		}
	}
	return failed
}

// isOwnIssuer reports whether a gateway can renew this gateway's certificate.
func (s *Service) isOwnIssuer(id trust.GatewayID) bool {
	r, ok := s.registry.Get(id)
	return ok && s.registry.IsOwnIssuer(r)
}
