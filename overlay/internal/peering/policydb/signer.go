package policydb

import (
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// checkSigner returns an error if the signer of the new ACL p may not replace the current ACL have. The signer must pass
// MaySign, and an ACL that has neither a history nor the boundary must not replace a document.
//
// An issuer that the pins do not permit may still sign the text of the current ACL again, as every issuer does after a
// recovery or the revocation of a key.
func (s *Store) checkSigner(p, have *Policy) error {
	if s.Disowned(p) {
		return fmt.Errorf("the policy is signed by %s, whose key is revoked or is %w; to consent to a takeover, list the ID of that issuer in policySigners", p.By, trust.ErrNotSigner)
	}
	dropsDocument := have.Boundary != nil && p.Boundary == nil
	if dropsDocument && len(p.Replaces) == 0 && s.cfg.Signers.Own().HasDocument() {
		return fmt.Errorf("the policy of %s lacks the default and the imports; upgrade that issuer, and run meshd apply", p.By)
	}
	if s.cfg.Signers.MaySign(p.Delegation) {
		return nil
	}
	sameText := have.Raw != nil && p.Text == have.Text
	if sameText && (p.Time.Equal(have.Time) || s.Disowned(have)) {
		return nil
	}
	// The ACL is refused. The error names the issuer if the issuer is known.
	for _, r := range s.cfg.Records.Issuers() {
		if r.Chain.Delegation.Key == p.Delegation.Key {
			return fmt.Errorf("the policy is signed by %s, which may not sign it here; if it may, list its ID %s in policySigners", r.Chain.Certificate.Gateway, r.ID)
		}
	}
	return errors.New("the policy is signed by a key that may not sign it here; run meshd policy set on an issuer in policySigners")
}

// CheckSigners returns an error if the signer of the stored ACL is not permitted, or if policySigners names an unknown issuer.
func (s *Store) CheckSigners() error {
	if p := s.Current(); p.Raw != nil && !s.cfg.Signers.MaySign(p.Delegation) {
		return fmt.Errorf("%s has signed the current policy with a key that may not sign it here; check meshd policy show, and run meshd policy set on a permitted issuer; if no such issuer remains, list the ID of an issuer that you trust in policySigners", p.By)
	}
	return s.cfg.Pins.CheckListed()
}
