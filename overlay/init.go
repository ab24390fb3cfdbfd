package overlay

import (
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"io/fs"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wire"
)

// delegationLifetime is that of an issuing delegation: the life of a test bed.
const delegationLifetime = 10 * 365 * 24 * time.Hour

// InitRequest says what Init founds.
type InitRequest struct {
	// Mesh is the name of the mesh, for people: labels of lower-case letters,
	// digits and hyphens, joined by dots, at most 63 characters. Required.
	Mesh string
	// Site is the name of the first site, formed like Mesh. Required.
	Site string
	// Gateway is the name of its first gateway; empty means "gw-" and the site.
	Gateway string
	// Prefixes are what the first gateway may announce.
	Prefixes []netip.Prefix
	// Now reads the wall clock; nil means time.Now.
	Now func() time.Time
}

// InitResult is what Init made.
type InitResult struct {
	Mesh      string
	MeshID    MeshID
	Gateway   string
	Site      string
	GatewayID GatewayID
	// Recovery is shown to the operator once and stored nowhere. It is the
	// only thing that can replace a lost or stolen authority key.
	Recovery Secret
}

// Init founds a mesh: an authority, an issuing key delegated by it, and a first
// gateway certified by that. The store must be empty: else ErrStateExists. If
// it returns an error, the store holds no gateway.
func Init(store Store, req InitRequest) (InitResult, error) {
	if req.Now == nil {
		req.Now = time.Now
	}
	if req.Gateway == "" {
		req.Gateway = "gw-" + req.Site
	}
	unlock, err := lockEmpty(store)
	if err != nil {
		return InitResult{}, err
	}
	result, err := initialise(store, req)
	return result, errors.Join(err, unlock())
}

func initialise(store Store, req InitRequest) (InitResult, error) {
	now := req.Now()
	authorityKey, recoveryKey, issuerKey := newSigningKey(), newSigningKey(), newSigningKey()
	k, err := newKeys()
	if err != nil {
		return InitResult{}, err
	}
	genesis := trust.Genesis{
		Name:         req.Mesh,
		Authority:    publicOf(authorityKey),
		RecoveryHash: trust.RecoveryHash(recoveryKey.Public().(ed25519.PublicKey)),
	}
	rawGenesis, err := genesis.Encode()
	if err != nil {
		return InitResult{}, err
	}
	root, err := trust.NewRoot(rawGenesis, nil)
	if err != nil {
		return InitResult{}, err
	}
	delegation, err := trust.Delegation{
		Kind:        trust.KindIssuer,
		Number:      1,
		Key:         publicOf(issuerKey),
		Ranges:      []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")},
		NotBefore:   now,
		NotAfter:    now.Add(delegationLifetime),
		Permissions: trust.MayRelay,
	}.Sign(root.ID(), authorityKey)
	if err != nil {
		return InitResult{}, err
	}
	if err := checkRequest(root, req); err != nil {
		return InitResult{}, err
	}
	l, err := loadLedger(store)
	if err != nil {
		return InitResult{}, err
	}
	i := &issuer{store: store, root: root, key: issuerKey, delegation: delegation, ledger: l}
	identity := trust.IdentityKey(k.identity.Public().(ed25519.PublicKey))
	chain, err := i.certify(certifyRequest{
		gateway: req.Gateway, site: req.Site, prefixes: req.Prefixes, identity: identity, relay: true,
	}, now)
	if err != nil {
		return InitResult{}, err
	}
	err = saveFiles(store, append(k.files(),
		keyFile(fileAuthority, authorityKey.Seed()),
		keyFile(fileIssuer, issuerKey.Seed()),
		stateFile{fileGenesis, rawGenesis},
		stateFile{fileIssuing, delegation.Raw()},
		stateFile{fileDelegation, delegation.Raw()},
		stateFile{fileCertificate, chain.Certificate.Raw()}, // last: with it the state is a gateway
	)...)
	if err != nil {
		return InitResult{}, err
	}
	return InitResult{
		Mesh:      req.Mesh,
		MeshID:    root.ID(),
		Gateway:   req.Gateway,
		Site:      req.Site,
		GatewayID: trust.IDOf(root.ID(), identity),
		Recovery:  Secret{base64.RawURLEncoding.EncodeToString(recoveryKey.Seed())},
	}, nil
}

// lockEmpty locks a store that holds no gateway.
func lockEmpty(store Store) (unlock func() error, err error) {
	if unlock, err = store.Lock(); err != nil {
		return nil, err
	}
	_, err = store.Load(fileCertificate)
	if errors.Is(err, fs.ErrNotExist) {
		return unlock, nil
	}
	if err == nil {
		err = ErrStateExists
	}
	return nil, errors.Join(err, unlock())
}

// checkRequest reports what is wrong with a request before anything is written.
func checkRequest(root *trust.Root, req InitRequest) error {
	var errs []error
	for _, name := range []string{req.Site, req.Gateway} {
		if err := wire.CheckName(name); err != nil {
			errs = append(errs, err)
		}
	}
	for _, p := range req.Prefixes {
		if err := trust.CheckGrant(p, trust.OverlayBlock(root.ID())); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
