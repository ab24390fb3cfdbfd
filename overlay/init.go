package overlay

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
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
	// Authorities are three to seven public keys (see AuthorityKey) of equals, of which more than
	// half must sign what touches the whole. There is no recovery secret then, and the first gateway
	// belongs to Organisation.
	Authorities  []string
	Organisation Organisation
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
	unlock, err := lockEmpty(store)
	if err != nil {
		return InitResult{}, err
	}
	result, err := initialise(store, req)
	return result, errors.Join(err, unlock())
}

func initialise(store Store, req InitRequest) (InitResult, error) {
	now, authority, recovery := req.Now(), newSigningKey(), newSigningKey()
	i := &issuer{store: store, key: newSigningKey()}
	genesis := trust.Genesis{Name: req.Mesh, Authority: publicOf(authority), RecoveryHash: trust.RecoveryHash(recovery.Public().(ed25519.PublicKey))}
	bounds, secret, files := unbounded(), secretOf(recovery), []stateFile{keyFile(fileAuthority, authority.Seed())}
	if len(req.Authorities) > 0 {
		bounds, secret, files = req.Organisation, Secret{}, nil
	} else if req.Organisation.Name != "" {
		return InitResult{}, errors.New("the founder is an organisation among others only where there are several authorities")
	}
	terms := bounds.terms(publicOf(i.key), 0, now)
	terms.NotBefore = now
	var err error
	if i.root, err = newRoot(genesis, req.Authorities, terms); err != nil {
		return InitResult{}, err
	}
	if i.delegation, err = terms.Sign(i.root.ID(), authority); err != nil {
		return InitResult{}, err
	}
	c, more, err := FirstGateway{req.Site, req.Gateway, req.Prefixes}.certify(i, now)
	if err == nil {
		err = saveFiles(store, append(files, more...)...)
	}
	if err != nil {
		return InitResult{}, err
	}
	return InitResult{Mesh: req.Mesh, MeshID: i.root.ID(), Gateway: c.Gateway, Site: c.Site, GatewayID: trust.IDOf(i.root.ID(), c.Identity), Recovery: secret}, nil
}

func newRoot(genesis trust.Genesis, authorities []string, first trust.Delegation) (*trust.Root, error) {
	m, err := first.Motion()
	if err != nil {
		return nil, err
	}
	for n, text := range authorities {
		key, err := boundIdentity(text)
		if err != nil || text == "" {
			return nil, fmt.Errorf("authority %d: want its public key, 32 bytes in base64", n+1)
		}
		genesis.Council, genesis.First = append(genesis.Council, key), m.Terms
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

// FirstGateway is that of an organisation, which certifies itself. The fields are as in InitRequest.
type FirstGateway struct {
	Site, Gateway string
	Prefixes      []netip.Prefix
}

func (f FirstGateway) name() string { return cmp.Or(f.Gateway, "gw-"+f.Site) }

// certify returns its state, with an issuer that has no ledger yet.
func (f FirstGateway) certify(i *issuer, now time.Time) (*trust.Certificate, []stateFile, error) {
	bounds := boundsOf(i.delegation)
	k, err := newKeys()
	if err := errors.Join(err, f.check(i.root, bounds)); err != nil {
		return nil, nil, err
	}
	i.ledgerHold = new(ledgerHold)
	if i.ledger, err = loadLedger(i.store); err != nil {
		return nil, nil, err
	}
	chain, err := i.certify(certifyRequest{gateway: f.name(), site: f.Site, prefixes: f.Prefixes, identity: publicOf(k.identity), relay: bounds.Relay}, now)
	if err != nil {
		return nil, nil, err
	}
	return chain.Certificate, append(k.files(),
		keyFile(fileIssuer, i.key.Seed()),
		stateFile{fileGenesis, i.root.Genesis.Raw()},
		stateFile{fileIssuing, i.delegation.Raw()},
		stateFile{fileDelegation, i.delegation.Raw()},
		stateFile{fileCertificate, chain.Certificate.Raw()}, // last: with it the state is a gateway
	), nil
}

// lockEmpty locks a store that holds no gateway.
func lockEmpty(store Store) (unlock func() error, err error) {
	if unlock, err = store.Lock(); err != nil {
		return nil, err
	}
	if err = finishPending(store); err == nil {
		_, err = store.Load(fileCertificate)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return unlock, nil
	}
	if err == nil {
		err = ErrStateExists
	}
	return nil, errors.Join(err, unlock())
}

// check reports what is wrong before anything is written.
func (f FirstGateway) check(root *trust.Root, bounds Organisation) error {
	errs := []error{bounds.holds(f.Site, f.Prefixes)}
	for _, name := range []string{f.Site, f.name()} {
		if err := wire.CheckName(name); err != nil {
			errs = append(errs, err)
		}
	}
	for _, p := range f.Prefixes {
		if err := trust.CheckGrant(p, trust.OverlayBlock(root.ID())); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
