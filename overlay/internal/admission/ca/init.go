package ca

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Init creates a root CA, an intermediate CA and the first gateway in an empty store.
//
// By default, the root CA is one key, which the first gateway stores. A recovery secret can replace that key later.
// With req.Authorities, the root CA is multi-party: several offline keys, of which a quorum must sign.
// A generated key then signs only the founder's first delegation, and is dropped.
func Init(store meshtypes.Store, req meshtypes.InitRequest) (meshtypes.InitResult, error) {
	unlock, err := state.LockEmpty(store)
	if err != nil {
		return meshtypes.InitResult{}, err
	}
	result, err := initLocked(store, req)
	return result, errors.Join(err, unlock()) // the caller gets the recovery secret even if the store stays locked
}

func initLocked(store meshtypes.Store, req meshtypes.InitRequest) (meshtypes.InitResult, error) {
	now := req.Now()
	rootKey := state.NewSigningKey()
	recovery := state.NewSigningKey()
	issuingKey := state.NewSigningKey()
	// The genesis is the immutable description of the mesh and of its root CA.
	genesis := trust.Genesis{
		Name:         req.Mesh,
		Authority:    state.PublicKey(rootKey),
		RecoveryHash: trust.RecoveryHash(recovery.Public().(ed25519.PublicKey)),
	}
	founder := unconstrained()
	secret := SecretOf(recovery)
	files := []state.File{state.KeyFile(state.FileAuthority, rootKey.Seed())}
	if len(req.Authorities) > 0 { // With a multi-party root CA, the generated key is not stored, and there is no recovery secret.
		founder = req.Organisation
		secret = meshtypes.Secret{}
		files = nil
	} else if req.Organisation.Name != "" {
		return meshtypes.InitResult{}, errors.New("the founder can be a named organisation only if there are several authorities")
	}
	const firstEpoch = 0
	unsigned := DelegationOf(founder, state.PublicKey(issuingKey), firstEpoch, now)
	unsigned.NotBefore = now
	root, err := newRoot(genesis, req.Authorities, unsigned)
	if err != nil {
		return meshtypes.InitResult{}, err
	}
	d, err := unsigned.Sign(root.ID(), rootKey)
	if err != nil {
		return meshtypes.InitResult{}, err
	}
	first := meshtypes.FirstGateway{Site: req.Site, Gateway: req.Gateway, Prefixes: req.Prefixes, Closed: req.Closed}
	c, more, err := CertifyFirst(first, Config{Store: store, Root: root}, issuingKey, d, now)
	if err == nil {
		err = state.SaveFiles(store, append(files, more...)...)
	}
	if err != nil {
		return meshtypes.InitResult{}, err
	}
	return meshtypes.InitResult{
		Mesh:      req.Mesh,
		MeshID:    root.ID(),
		Gateway:   c.Gateway,
		Site:      c.Site,
		GatewayID: trust.IDOf(root.ID(), c.Identity),
		Recovery:  secret,
	}, nil
}

// newRoot returns the root CA of a new mesh. authorities are the public keys of a multi-party root CA, if there is one.
// The genesis of such a root CA also contains the content ("terms") of first, the founder's delegation.
func newRoot(genesis trust.Genesis, authorities []string, first trust.Delegation) (*trust.Root, error) {
	m, err := first.Proposal()
	if err != nil {
		return nil, err
	}
	for n, text := range authorities {
		key, err := ParsePublicKey(text)
		if err != nil || text == "" {
			return nil, fmt.Errorf("authority %d: want its public key, 32 bytes in base64", n+1)
		}
		genesis.RootKeys = append(genesis.RootKeys, key)
		genesis.First = m.Terms
	}
	raw, err := genesis.Encode()
	if err != nil {
		return nil, err
	}
	root, err := trust.NewRoot(raw, nil)
	if err != nil {
		return nil, err
	}
	return root, root.CheckTerms(&first)
}

func firstName(f meshtypes.FirstGateway) string { return cmp.Or(f.Gateway, "gw-"+f.Site) }

// CheckFirst reports all that is wrong with the first gateway of o, before anything is written.
func CheckFirst(f meshtypes.FirstGateway, root *trust.Root, o meshtypes.Organisation) error {
	errs := []error{checkInside(o, f.Site, f.Prefixes), wire.CheckName(f.Site), wire.CheckName(firstName(f))}
	for _, p := range f.Prefixes {
		errs = append(errs, trust.CheckGrant(p, trust.OverlayBlock(root.ID())))
	}
	return errors.Join(errs...)
}

// CertifyFirst generates the gateway's keys and certifies them with a new issuing key. It stores the ledger, and returns
// the other state files for the caller to store in order.
func CertifyFirst(
	f meshtypes.FirstGateway, cfg Config, key ed25519.PrivateKey, d *trust.Delegation, now time.Time,
) (*trust.Certificate, []state.File, error) {
	o := OrganisationOf(d)
	keys, err := state.NewKeys()
	if err := errors.Join(err, CheckFirst(f, cfg.Root, o)); err != nil {
		return nil, nil, err
	}
	i := New(cfg, key, d, nil) // A stored ledger is not loaded: it is from an interrupted attempt, whose gateway had other keys.
	var chain trust.Chain
	err = i.update(now, func(*ledger) (err error) {
		chain, err = i.certifyLocked(certifyRequest{
			gateway:  firstName(f),
			site:     f.Site,
			prefixes: f.Prefixes,
			identity: state.PublicKey(keys.Identity),
			relay:    o.Relay,
		}, now)
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	document, err := i.closedDocument(chain.Certificate.Gateway, now)
	if err != nil {
		return nil, nil, err
	}
	return chain.Certificate, append(slices.Concat(keys.Files(), document),
		state.KeyFile(state.FileIssuer, key.Seed()),
		state.File{Name: state.FileGenesis, Data: cfg.Root.Genesis.Raw()},
		state.File{Name: state.FileIssuing, Data: d.Raw()},
		state.File{Name: state.FileDelegation, Data: d.Raw()},
		state.File{Name: state.FileCertificate, Data: chain.Certificate.Raw()}, // last, because this file marks the store as complete
	), nil
}
