package overlay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// fileCandidate is an issuing key whose paper is on its way.
const fileCandidate = "candidate.key"

// Authority returns the key of the authority, or ErrNoAuthority.
func (t *Trust) Authority() (AuthorityKey, error) {
	key, err := loadAuthority(t.fellows.self.store, t.fellows.self.root)
	if err != nil {
		return AuthorityKey{}, err
	}
	t.fellows.decided(EventAuthority, "", "", "its key was read")
	return AuthorityKey{secretOf(key)}, nil
}

// KeepAuthority puts the key of the authority into the state, or deletes it there. Both want the
// key, so that nobody deletes the last copy.
func (t *Trust) KeepAuthority(authority AuthorityKey, here bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	self, text := t.fellows.self, "its key has left this machine"
	key, err := authority.signingKey()
	switch {
	case ended(t.stopped) != nil:
		return ErrClosed
	case self.root.Genesis.Council != nil:
		return errors.New("in a mesh of equals no gateway holds the authority")
	case err != nil || !self.root.IsAuthority(publicOf(key)):
		return trust.ErrNotAuthority
	case here:
		text, err = "its key is on this machine now", saveFiles(self.store, keyFile(fileAuthority, key.Seed()))
	default:
		err = self.store.Delete(fileAuthority)
	}
	if err == nil {
		t.fellows.decided(EventAuthority, "", "", "%s", text)
	}
	return err
}

// PaperRequest says what authorities are asked for. With the zero value this gateway becomes an
// issuer of its organisation. JSON-stable.
type PaperRequest struct {
	// Organisation is a new one. Without a name, its Ranges are added to those of the own one.
	Organisation Organisation `json:"organisation,omitzero"`
	// For is the JoinKey of the first machine of a new one.
	For string `json:"for,omitempty"`
	// Remove throws the organisation of that name out instead.
	Remove bool `json:"remove,omitempty"`
}

// Request writes a paper. Nothing changes until it is signed and installed.
func (t *Trust) Request(req PaperRequest) (*Paper, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := ended(t.stopped); err != nil {
		return nil, err
	}
	m, err := t.motion(req)
	if err != nil {
		return nil, err
	}
	root := t.fellows.self.root
	return paperForm{root.Genesis.Raw(), root.Epochs(), t.endpoints(), m}.read()
}

func (t *Trust) motion(req PaperRequest) (trust.Motion, error) {
	g, self, o := t.fellows.registry, t.fellows.self, req.Organisation
	others, own := g.sortedRecords(), boundsOf(self.current.Load().Delegation)
	key, err := boundIdentity(req.For)
	switch {
	case err != nil:
	case req.Remove && (o.Name == "" || o.Name == own.Name):
		err = errors.New("want the name of another organisation than the own one")
	case req.Remove:
		// Its number comes after those of a recovery.
		return trust.Revocation{Kind: trust.RevokeOrganisation, Target: []byte(o.Name), KeepUntil: self.now().Add(2 * delegationLifetime), Number: 3}.Motion()
	case (o.Name == "") != (req.For == ""):
		err = errors.New("a new organisation wants both a name and the key of its first machine")
	case o.Name == "":
		own.Ranges, own.Relay = normal(slices.Concat(own.Ranges, o.Ranges)), own.Relay || o.Relay
		o, others = own, slices.DeleteFunc(others, func(r *record.Record) bool { return own.Name == "" || g.kin(r) })
		key, err = t.storedCandidate()
	}
	if err := errors.Join(err, o.fits(others)); err != nil {
		return trust.Motion{}, err
	}
	d := o.terms(key, self.root.Epoch(), self.now())
	if g.revocations.Revoked(chainOf(d)) {
		return trust.Motion{}, errOrganisationRemoved
	}
	return d.Motion()
}

func (t *Trust) storedCandidate() ([32]byte, error) {
	store := t.fellows.self.store
	key, err := loadSigningKey(store, fileCandidate)
	if errors.Is(err, fs.ErrNotExist) {
		key = newSigningKey()
		err = saveFiles(store, keyFile(fileCandidate, key.Seed()))
	}
	if err != nil {
		return [32]byte{}, err
	}
	return publicOf(key), nil
}

// Install puts a signed paper into effect: this gateway becomes an issuer, or an organisation is
// removed. That of a new organisation is for JoinSigned.
func (t *Trust) Install(ctx context.Context, p *Paper) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.fellows
	if err := errors.Join(p.complete(), ended(t.stopped)); err != nil {
		return err
	}
	if p.root.ID() != f.self.mesh || p.root.Epoch() != f.self.root.Epoch() {
		return fmt.Errorf("it is for another mesh (%s), or from before a recovery", p.root.ID().Short())
	}
	d, v, err := f.self.root.Read(p.form.Motion)
	if err != nil {
		return err
	}
	if v != nil {
		if string(v.Target) == f.self.current.Load().Delegation.Organisation {
			return errors.New("this gateway could tell nobody of its own removal; install it at another organisation")
		}
		f.decided(EventAuthority, "", "", "organisation %s is removed", v.Target)
		return errors.Join(f.registry.mergeRevocations([][]byte{p.form.Signed}), f.registry.saveRevocations())
	}
	key, err := loadSigningKey(f.self.store, fileCandidate)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := t.become(ctx, key, d, nil, "a signed file"); err != nil {
		return err
	}
	f.changed()
	return f.self.store.Delete(fileCandidate)
}

// RemoveOrganisation throws all gateways of another organisation out, and ends its issuing keys
// and its name. Errors: ErrNoAuthority, and those of Request and Install.
func (t *Trust) RemoveOrganisation(ctx context.Context, name string) error {
	key, err := loadAuthority(t.fellows.self.store, t.fellows.self.root)
	if err != nil {
		return err
	}
	p, err := t.Request(PaperRequest{Organisation: Organisation{Name: name}, Remove: true})
	if err != nil {
		return err
	}
	if p, err = p.Sign(AuthorityKey{secretOf(key)}); err != nil {
		return err
	}
	return t.Install(ctx, p)
}
