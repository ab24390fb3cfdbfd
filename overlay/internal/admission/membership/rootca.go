package membership

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// The root CA key need not be on any gateway: an operator can keep it offline, or several parties can each hold a key.
// A change that needs the root CA then takes three steps. A gateway writes a signing request (NewSigningRequest), the
// holders of the keys sign the request elsewhere, and a gateway applies the signed request (Install).

// fileCandidate holds the candidate: a future issuing key of this gateway, whose signing request is pending.
const fileCandidate = "candidate.key"

// ExportRootKey returns the root CA key, or ca.ErrNoRootKey.
func (s *Service) ExportRootKey() (meshtypes.Secret, error) {
	key, err := ca.LoadRootKey(s.self.Store, s.self.Root)
	if err != nil {
		return meshtypes.Secret{}, err
	}
	s.report.Audit(meshtypes.EventAuthority, "", "", "its key was read")
	return ca.SecretOf(key), nil
}

// SetRootKeyStored stores the root CA key if here is set, and else deletes the key from the store. The caller must present
// the key in both cases, so that an operator cannot delete the last copy.
func (s *Service) SetRootKeyStored(rootKey meshtypes.Secret, here bool) error {
	s.keyMu.Lock()
	defer s.keyMu.Unlock()
	text := "its key has left this machine"
	key, err := ca.SigningKeyOf(rootKey)
	switch {
	case s.errIfEnding() != nil:
		return loop.ErrClosed
	case s.self.Root.Genesis.RootKeys != nil: // the root CA is a majority of several keys (M of N)
		return errors.New("in a mesh of equals no gateway holds the authority")
	case err != nil || !s.self.Root.IsAuthority(state.PublicKey(key)):
		return trust.ErrNotAuthority
	case here:
		text = "its key is on this machine now"
		err = state.SaveFiles(s.self.Store, state.KeyFile(state.FileAuthority, key.Seed()))
	default:
		err = s.self.Store.Delete(state.FileAuthority)
	}
	if err == nil {
		s.report.Audit(meshtypes.EventAuthority, "", "", "%s", text)
	}
	return err
}

// NewSigningRequest writes a request to the root CA. Nothing changes until it is signed and installed.
func (s *Service) NewSigningRequest(p meshtypes.PaperRequest) (ca.SigningRequest, error) {
	s.keyMu.Lock()
	defer s.keyMu.Unlock()
	if err := s.errIfEnding(); err != nil {
		return ca.SigningRequest{}, err
	}
	m, err := s.encodeProposal(p)
	if err != nil {
		return ca.SigningRequest{}, err
	}
	return ca.Payload{Genesis: s.self.Root.Genesis.Raw(), Epochs: s.self.Root.Epochs(), Seeds: s.listener.Endpoints(), Proposal: m}.Verify()
}

// encodeProposal checks p, and returns the object for the root CA to sign. There are three kinds of proposal:
//
//   - With p.Remove, the object is the revocation of the named organisation.
//   - With a name and p.For, the object is the delegation for the first issuer of a new organisation.
//   - With neither, the object is a delegation for this gateway's candidate key. It has the address ranges of this
//     gateway's organisation, extended by the ranges in p.
func (s *Service) encodeProposal(p meshtypes.PaperRequest) (trust.Proposal, error) {
	o := p.Organisation
	others := s.registry.Members() // the gateways whose names and addresses the delegation must not cover
	own := ca.OrganisationOf(s.self.Chain().Delegation)
	key, err := ca.ParsePublicKey(p.For)
	switch {
	case err != nil: // returned below
	case p.Remove && (o.Name == "" || o.Name == own.Name):
		err = errors.New("want the name of another organisation than this gateway's")
	case p.Remove:
		return trust.Revocation{
			Kind:      trust.RevokeOrganisation,
			Target:    []byte(o.Name),
			KeepUntil: s.self.Now().Add(2 * ca.DelegationLifetime),
			Number:    organisationRevocationNumber,
		}.Proposal()
	case (o.Name == "") != (p.For == ""):
		err = errors.New("a new organisation needs both a name and the key of its first machine")
	case o.Name == "": // p extends this gateway's organisation, so only other organisations can conflict
		own.Ranges = cidr.Normalize(slices.Concat(own.Ranges, o.Ranges))
		own.Relay = own.Relay || o.Relay
		o = own
		others = slices.DeleteFunc(others, func(r *record.Record) bool { return own.Name == "" || s.registry.SameOrganisation(r) })
		key, err = s.storedCandidate()
	}
	if err := errors.Join(err, ca.CheckFree(o, others)); err != nil {
		return trust.Proposal{}, err
	}
	d := ca.DelegationOf(o, key, s.self.Root.Epoch(), s.self.Now())
	if s.revocations.OrganisationRemoved(o.Name) {
		return trust.Proposal{}, ca.ErrOrganisationRevoked
	}
	return d.Proposal()
}

// storedCandidate returns the public key of fileCandidate. It generates and stores the key if the file does not exist.
func (s *Service) storedCandidate() ([32]byte, error) {
	key, err := state.LoadSigningKey(s.self.Store, fileCandidate)
	if errors.Is(err, fs.ErrNotExist) {
		key = state.NewSigningKey()
		err = state.SaveFiles(s.self.Store, state.KeyFile(fileCandidate, key.Seed()))
	}
	if err != nil {
		return [32]byte{}, err
	}
	return state.PublicKey(key), nil
}

// Install applies a signed request: this gateway becomes an issuer, or an organisation is revoked.
func (s *Service) Install(ctx context.Context, r ca.SigningRequest) error {
	s.keyMu.Lock()
	defer s.keyMu.Unlock()
	if err := errors.Join(r.CheckSigned(), s.errIfEnding()); err != nil {
		return err
	}
	if r.Root.ID() != s.self.Mesh || r.Root.Epoch() != s.self.Root.Epoch() {
		return fmt.Errorf("it is for another mesh (%s), or from before a recovery", r.Root.ID().Short())
	}
	d, revocation, err := s.self.Root.DecodeProposal(r.Payload.Proposal)
	if err != nil {
		return err
	}
	if revocation != nil {
		if string(revocation.Target) == s.self.Chain().Delegation.Organisation {
			return errors.New("this gateway cannot distribute its own removal; install it at another organisation")
		}
		s.report.Audit(meshtypes.EventAuthority, "", "", "organisation %s is removed", revocation.Target)
		return errors.Join(s.revocations.Merge([][]byte{r.Payload.Signed}), s.revocations.Flush())
	}
	key, err := state.LoadSigningKey(s.self.Store, fileCandidate)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var carriedOver []*record.Record // a signed request names no members of a replaced root CA
	if err := s.becomeIssuer(ctx, key, d, carriedOver, "a signed file", state.Deleted(fileCandidate)); err != nil {
		return err
	}
	s.ledgerChanged()
	return nil
}

// RevokeOrganisation requests, signs and installs the revocation of another organisation, with the stored root CA key.
func (s *Service) RevokeOrganisation(ctx context.Context, name string) error {
	key, err := ca.LoadRootKey(s.self.Store, s.self.Root)
	if err != nil {
		return err
	}
	r, err := s.NewSigningRequest(meshtypes.PaperRequest{Organisation: meshtypes.Organisation{Name: name}, Remove: true})
	if err != nil {
		return err
	}
	if r, err = r.Sign(ca.SecretOf(key)); err != nil {
		return err
	}
	return s.Install(ctx, r)
}
