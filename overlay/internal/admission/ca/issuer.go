package ca

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/meshdb"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	// CertificateLifetime is the default and the maximum for a gateway certificate: 13 months. Traffic therefore goes on for a year
	// after the last issuer is lost. A shorter lifetime would hardly hinder an attacker, because issuers renew expired certificates.
	CertificateLifetime = 396 * 24 * time.Hour
	// Backdate is how long before its signing a certificate becomes valid. Peers therefore accept a certificate at once
	// if the issuer's clock is ahead by less than Backdate, as when the issuer takes local time for UTC.
	Backdate = 24 * time.Hour
	// DelegationLifetime is the lifetime of an intermediate CA, which is meant to last as long as the mesh.
	DelegationLifetime = 10 * 365 * 24 * time.Hour
)

// ErrNotIssuer is overlay.ErrNotIssuer.
var ErrNotIssuer = errors.New("this gateway holds no issuing key")

// Listener receives the outcome of Issuer.Redeem and must not call the Issuer. membership.Service implements it.
type Listener interface {
	TicketRedeemed(m meshtypes.Member, uses int) // m has Gateway, Site, Ephemeral and Leaf; uses is trust.Admission.Uses
	TicketRefused(reason string)
}

// Config is what an Issuer works with. Store and Root are required.
type Config struct {
	Store       meshtypes.Store
	Root        *trust.Root
	Registry    Registry // nil, like the next two fields, means that nothing is known of the mesh
	Revocations Revocations
	Signers     Signers
	Listener    Listener         // required by Redeem
	Lifetime    time.Duration    // of certificates; zero means CertificateLifetime
	Now         func() time.Time // for the methods that are not given the time; nil means time.Now
	Previous    *Issuer          // the issuer that this one replaces in a running gateway, if any
}

// Issuer is an intermediate CA: an issuing key, its delegation by the root CA, and a ledger. Safe for concurrent use.
type Issuer struct {
	keepsLeases atomic.Bool // the last call of ExpireLeases lacked the ledger of another issuer

	cfg        Config
	key        ed25519.PrivateKey // the issuing key
	delegation *trust.Delegation  // the root CA's certificate for key
	isDraft    bool               // the ledger is a copy that is never stored; see draft

	// When a gateway gets a new issuing key, the new Issuer can share mu and ledger with the old Issuer; see WithLedgerOf.
	mu     *sync.Mutex // guards *ledger
	ledger *ledger
}

// New returns an issuer with a new ledger. Nothing is stored until Save.
// After a recovery, kept has the records of the gateways that stay members. The issuer renews their certificates,
// although those certificates are under the replaced root CA key.
func New(cfg Config, key ed25519.PrivateKey, d *trust.Delegation, kept []*record.Record) *Issuer {
	i := &Issuer{cfg: cfg, key: key, delegation: d, mu: new(sync.Mutex), ledger: newLedger(d)}
	i.ledger.carryOver(d, kept)
	if cfg.Previous != nil {
		i.mu = cfg.Previous.mu
	}
	return i
}

// Load returns the issuer in the store, or nil if there is none or its root CA was replaced.
func Load(cfg Config) (*Issuer, error) {
	key, err := state.LoadSigningKey(cfg.Store, state.FileIssuer)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil // most gateways are not issuers
	}
	if err != nil {
		return nil, err
	}
	raw, err := cfg.Store.Load(state.FileIssuing)
	if err != nil {
		return nil, err
	}
	d, err := trust.DecodeDelegation(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", state.FileIssuing, err, state.ErrCorrupt)
	}
	if err := cfg.Root.VerifyDelegation(d); err != nil {
		return nil, fmt.Errorf("%s: %w", state.FileIssuing, err)
	}
	if d.Epoch < cfg.Root.Epoch() {
		return nil, nil // its root CA was replaced
	}
	l, err := loadLedger(cfg.Store, d)
	if err != nil {
		return nil, err
	}
	cfg.Root.SetOwnDelegation(d)
	return &Issuer{cfg: cfg, key: key, delegation: d, mu: new(sync.Mutex), ledger: l}, nil
}

// offline locks the store of a gateway that is not running and calls f with its issuer.
func offline[T any](store meshtypes.Store, f func(*state.Identity, *meshdb.DB, *Issuer) (T, error)) (none T, err error) {
	unlock, err := store.Lock()
	if err != nil {
		return none, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	self, err := state.Load(store, time.Now)
	if err != nil {
		return none, err
	}
	db, err := meshdb.Read(self)
	if err != nil {
		return none, err
	}
	i, err := Load(Config{
		Store: self.Store, Root: self.Root, Registry: db.Registry, Now: self.Now,
		Revocations: db.Revocations, Signers: db.Signers,
	})
	if err != nil {
		return none, err
	}
	if i == nil {
		return none, ErrNotIssuer
	}
	return f(self, db, i)
}

// WithLedgerOf returns an issuer with the key of i that shares the ledger of the gateway's previous issuing key.
func (i *Issuer) WithLedgerOf(previous *Issuer) *Issuer {
	return &Issuer{cfg: i.cfg, key: i.key, delegation: i.delegation, mu: previous.mu, ledger: previous.ledger}
}

// Save makes i the issuer of the gateway: it stores the key, the delegation, the ledger and the given files atomically.
//
// If the store has another ledger, the new ledger inherits its tombstones, so that removed gateways stay removed.
// The old ledger can no longer be changed.
// A recovery calls Save before it adds the new epoch to Config.Root, so the delegation is then of a later epoch than the root.
func (i *Issuer) Save(self *state.Identity, more ...state.File) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	l := i.ledger.clone()
	old, err := loadLedger(i.cfg.Store, i.delegation)
	if err != nil {
		return err
	}
	if old.id != l.id {
		l.inherit(rows{Members: old.members.rows}, i.now())
		l.removedNames.mergeAll(old.removedNames.rows)
	}
	// During a recovery, cancel any removal of this gateway under the old root CA key, because an attacker may have removed it.
	if c := self.Certificate(); i.delegation.Epoch > i.cfg.Root.Epoch() {
		l.members.merge(originOf(c), &member{Recovered: l.term - 1})
	}
	b, err := l.encode()
	if err != nil {
		return err
	}
	if err := self.SaveSigned(append(more,
		state.File{Name: fileLedger, Data: b},
		state.File{Name: state.FileIssuing, Data: i.delegation.Raw()},
		state.KeyFile(state.FileIssuer, i.key.Seed()),
	)...); err != nil {
		return err
	}
	if previous := i.cfg.Previous; previous != nil && previous.ledger != i.ledger {
		previous.ledger.retired = true
	}
	*i.ledger = *l
	return nil
}

func (i *Issuer) now() time.Time {
	if i.cfg.Now == nil {
		return time.Now()
	}
	return i.cfg.Now()
}

// Key returns the issuing key.
func (i *Issuer) Key() ed25519.PrivateKey { return i.key }

// Delegation returns the root CA's certificate for the issuing key.
func (i *Issuer) Delegation() *trust.Delegation { return i.delegation }

// SignPolicy sets the delegation of an ACL and signs it.
func (i *Issuer) SignPolicy(p trust.Policy) ([]byte, error) {
	p.Delegation = i.delegation
	return p.Sign(i.cfg.Root.ID(), i.key)
}

// records returns the records of all gateways and leaves. There can be thousands of leaves, so a join or a renewal calls
// recordsWith instead.
func (i *Issuer) records() []*record.Record { return append(i.gatewayRecords(), i.leafRecords()...) }

// gatewayRecords returns the records of all members that are not leaves.
func (i *Issuer) gatewayRecords() []*record.Record { return i.recordsWith() }

func (i *Issuer) leafRecords() []*record.Record {
	if i.cfg.Registry == nil {
		return nil
	}
	return i.cfg.Registry.Directory().All()
}

// recordsWith returns the records of all gateways, and of the leaves that have one of some names or addresses.
func (i *Issuer) recordsWith(hosts ...string) []*record.Record {
	if i.cfg.Registry == nil {
		return nil
	}
	return append(i.cfg.Registry.Find(func(r *record.Record) bool { return !r.Leaf() }), i.cfg.Registry.Directory().Leaves(hosts...)...)
}

// revoked reports whether the registry has a revocation for a chain, or a draft has removed the holder of the chain.
func (i *Issuer) revoked(chain trust.Chain) bool {
	inRegistry := i.cfg.Registry != nil && i.cfg.Revocations.Revoked(chain)
	return inRegistry || i.removedInDraft(chain.Certificate)
}

func (i *Issuer) unrevokedRecords() []*record.Record { return i.unrevoked(i.records()) }

// unrevoked deletes the records of revoked chains from a slice, in place.
func (i *Issuer) unrevoked(records []*record.Record) []*record.Record {
	return slices.DeleteFunc(records, func(r *record.Record) bool { return i.revoked(r.Chain) })
}

// IsRevoked reports whether peers would reject any certificate from this issuer for an identity.
func (i *Issuer) IsRevoked(identity trust.IdentityKey) bool {
	if identity == (trust.IdentityKey{}) {
		return false
	}
	return i.revoked(trust.Chain{Delegation: i.delegation, Certificate: &trust.Certificate{Identity: identity}})
}
