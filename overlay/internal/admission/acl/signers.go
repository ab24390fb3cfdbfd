package acl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// checkSigner returns an error unless this gateway may sign for its organisation.
func (s *Service) checkSigner() error {
	if err := loop.Closed(s.cfg.Stopped); err != nil {
		return err
	}
	issuer := s.cfg.Membership.Issuer()
	if issuer == nil {
		return ca.ErrNotIssuer
	}
	if s.cfg.Registry.SignerList().Excludes(issuer.Delegation().IssuingKey()) {
		return fmt.Errorf("%s is %w", s.cfg.Self.Certificate().Gateway, trust.ErrNotSigner)
	}
	return nil
}

// catchUp fetches the ledgers, signer lists and policy of the running members, because the state here may be from a backup.
func (s *Service) catchUp(ctx context.Context) error {
	if _, err := s.cfg.Membership.SyncedIssuer(); err != nil {
		return err
	}
	ours := s.cfg.Registry.SignerDigests().Own
	others := slices.DeleteFunc(s.otherSignerLists(), func(r *record.Record) bool {
		return !s.cfg.Registry.SameOrganisation(r) || r.Signers.Own == ours
	})
	for _, r := range peers.Sample(others, fetchTries) {
		s.fetchSigners(ctx, r)
	}
	_ = s.update(ctx) // Run repeats it, and warns
	return nil
}

// signList signs and stores the signer list with further entries.
func (s *Service) signList(more trust.SignerList) error {
	issuer := s.cfg.Membership.Issuer()
	if issuer == nil {
		return ca.ErrNotIssuer
	}
	raw, err := issuer.SignSigners(more)
	if err != nil {
		return err
	}
	return s.cfg.Registry.StoreSigners(raw)
}

// signerOf returns the entry that the key of an issuer has in the signer list, or would get.
func (s *Service) signerOf(r *record.Record) (_ trust.Signer, listed bool) {
	if signer, ok := s.cfg.Registry.SignerList().Signer(r.Chain.Delegation.IssuingKey()); ok {
		return signer, true
	}
	return trust.NewSigner(r.Chain.Delegation, r.Chain.Certificate.Gateway), false
}

// checkRelease refuses a signer that would drop the default verdict and the imports from the next policy.
func checkRelease(r *record.Record) error {
	if r.Capabilities&record.FollowsDocument == 0 {
		return fmt.Errorf("%s runs an earlier release, which cannot sign the document: upgrade it first", r.Chain.Certificate.Gateway)
	}
	return nil
}

// AddSigner lets an issuer of this organisation sign its document. It does nothing without a document, and for a gateway of
// another organisation.
func (s *Service) AddSigner(gateway string) error {
	defer s.cfg.Membership.HoldKeys()()
	for _, r := range s.cfg.Registry.Issuers() {
		signer, listed := s.signerOf(r)
		if listed || !s.cfg.Registry.SignerList().HasDocument() || signer.Gateway != gateway && r.ID.String() != gateway {
			continue
		}
		if err := s.checkSigner(); err != nil {
			return err
		}
		if err := checkRelease(r); err != nil {
			return err
		}
		return s.signList(trust.SignerList{Signers: []trust.Signer{signer}})
	}
	return nil
}

// RevokeIssuer revokes all issuing keys that a gateway of this name has or had.
func (s *Service) RevokeIssuer(ctx context.Context, gateway string) error {
	if err := s.catchUp(ctx); err != nil {
		return err
	}
	defer s.cfg.Membership.HoldKeys()()
	if err := s.checkSigner(); err != nil {
		return err
	}
	if gateway == s.cfg.Self.Certificate().Gateway {
		return ca.ErrRemovesItself
	}
	registry := s.cfg.Registry
	var keys []trust.IssuingKey
	for _, signer := range registry.SignerList().Signers {
		if signer.Gateway == gateway {
			keys = append(keys, signer.IssuingKey)
		}
	}
	for _, r := range slices.Concat(registry.All(), registry.Expired()) {
		if r.Issues && registry.SameOrganisation(r) && r.Chain.Certificate.Gateway == gateway {
			keys = append(keys, r.Chain.Delegation.IssuingKey())
		}
	}
	if len(keys) == 0 {
		return fmt.Errorf("no issuing key of %q is known: %w", gateway, peers.ErrUnknownGateway)
	}
	if err := s.revokeKeys(keys); err != nil || !registry.Disowned(registry.Policy()) {
		return err
	}
	return s.signAgain(time.Second) // a new member would refuse the policy of a revoked key
}

// revokeKeys signs the revocation of some issuing keys. The caller holds the keys of this gateway.
func (s *Service) revokeKeys(keys []trust.IssuingKey) error {
	issuer := s.cfg.Membership.Issuer()
	if issuer == nil {
		return ca.ErrNotIssuer
	}
	// A stolen key may have listed this key under its own name, or a key of a future root CA.
	own := issuer.Delegation().IssuingKey()
	keys = slices.DeleteFunc(keys, func(k trust.IssuingKey) bool { return k == own || k.Epoch > own.Epoch })
	if len(keys) == 0 {
		return nil
	}
	return s.signList(trust.SignerList{Revoked: issuer.KeyRevocations(keys)})
}

// signAgain signs the current policy with a slightly later time, so that a change at another issuer stays in force.
func (s *Service) signAgain(later time.Duration) error {
	p := s.cfg.Registry.Policy()
	next := trust.Policy{Text: p.Text, By: s.cfg.Self.Certificate().Gateway, Time: p.Time.Add(later)}
	if s.isForwardDated(p) {
		next.Time = s.cfg.Self.Now().Truncate(time.Second)
	}
	return s.sign(next, s.cfg.Registry.StorePolicy)
}

// isForwardDated reports whether the time of a policy must not count: a stolen key can have set the latest possible time.
func (s *Service) isForwardDated(p *peers.Policy) bool {
	return s.cfg.Registry.Disowned(p) && p.Time.After(s.cfg.Self.Now().Add(trust.Tolerance))
}

// signingIssuers returns the issuers whose keys the document lists.
func (s *Service) signingIssuers() []*record.Record {
	return slices.DeleteFunc(s.cfg.Registry.Issuers(), func(r *record.Record) bool {
		_, listed := s.signerOf(r)
		return !listed
	})
}

// CheckLeave returns an error if no issuer could sign the document without this gateway.
func (s *Service) CheckLeave() error {
	signing := s.signingIssuers()
	if s.followsDocument() && len(signing) == 1 && signing[0].ID == s.cfg.Self.ID {
		return errors.New("this gateway is the only signer of its organisation's document; first run here: meshd issuer add GATEWAY")
	}
	return nil
}

// followsDocument reports whether this gateway is a member of an organisation that has a document. The signer list of a
// revoked gateway gets no updates.
func (s *Service) followsDocument() bool {
	return s.cfg.Registry.SignerList().HasDocument() && !s.cfg.Registry.Revoked(s.cfg.Self.Chain())
}

// checkIssuers returns an error if the root CA has appointed an issuer that the document does not list.
func (s *Service) checkIssuers() error {
	if !s.followsDocument() {
		return nil
	}
	for _, r := range s.cfg.Registry.Issuers() {
		signer, listed := s.signerOf(r)
		if listed {
			continue
		}
		fix := fmt.Sprintf("on a signer, run meshd issuer add %[1]s, or meshd remove %[1]s", signer.Gateway)
		if len(s.signingIssuers()) == 0 {
			fix = "no known issuer is a signer: start a signer, or if all signers are lost, see meshd apply --take-over in docs/organisations.md"
		}
		return fmt.Errorf("%s (ID %s) can certify gateways in its name; %s", signer.Gateway, r.ID, fix)
	}
	return nil
}

// checkUnusedSigners returns an error if no known issuer uses the key of a signer, as after a replacement or a leave.
// Only the signers check this, because only a signer can revoke the key.
func (s *Service) checkUnusedSigners() error {
	registry := s.cfg.Registry
	if signs := s.checkSigner() == nil; !signs || !s.followsDocument() {
		return nil
	}
	inUse := make(map[trust.SignerID]bool)
	for _, r := range slices.Concat(registry.Issuers(), registry.Expired()) {
		if signer, listed := s.signerOf(r); listed && r.Issues {
			inUse[signer.ID] = true
		}
	}
	var unused []string
	for _, signer := range registry.SignerList().Active() {
		if !inUse[signer.ID] && signer.Epoch == s.cfg.Self.Root.Epoch() {
			unused = append(unused, fmt.Sprintf("key %s of %s", signer.ID, signer.Gateway))
		}
	}
	if len(unused) == 0 {
		return nil
	}
	return fmt.Errorf("%s; if such a machine was replaced or has left, write a new file with meshd export, delete the entry with its key, and run meshd apply FILE", strings.Join(unused, ", "))
}
