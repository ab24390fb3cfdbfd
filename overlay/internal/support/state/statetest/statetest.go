// Package statetest gives tests the state of a gateway and signed records of its peers, without a running mesh.
//
// The signatures form a chain. The root CA signs a delegation, which is the certificate of an intermediate CA. The
// intermediate CA signs the certificate of a gateway, whose grants are the prefixes that the gateway may announce.
// The gateway signs its record, which tells the peers its keys, endpoints and routes.
//
// The genesis is the first document of a mesh, and names the first root key. An epoch is a later document that
// announces the next root key. The founder's organisation is the organisation that has created the mesh.
package statetest

import (
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Store is a meshtypes.Store in memory whose disk can fill up. The zero value is empty.
type Store struct {
	Full atomic.Bool // Save fails with ENOSPC
	// Fail is called before each Save and Delete. If it returns true, the write fails with ENOSPC. Fail may be nil.
	// Set it only while nothing writes.
	Fail  func() bool
	files sync.Map
	lock  sync.Mutex
}

// Load implements meshtypes.Store.
func (s *Store) Load(name string) ([]byte, error) {
	if text, ok := s.files.Load(name); ok {
		return []byte(text.(string)), nil
	}
	return nil, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
}

// Save implements meshtypes.Store.
func (s *Store) Save(name string, b []byte) error {
	if s.Full.Load() || s.injectsFailure() {
		return syscall.ENOSPC
	}
	s.files.Store(name, string(b))
	return nil
}

// Delete implements meshtypes.Store.
func (s *Store) Delete(name string) error {
	if s.injectsFailure() {
		return syscall.ENOSPC
	}
	s.files.Delete(name)
	return nil
}

func (s *Store) injectsFailure() bool { return s.Fail != nil && s.Fail() }

// Lock implements meshtypes.Store.
func (s *Store) Lock() (func() error, error) {
	if !s.lock.TryLock() {
		return nil, errors.New("store is locked")
	}
	return func() error { s.lock.Unlock(); return nil }, nil
}

// Must returns v, and panics if a step of a test's set-up failed.
func Must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// CA is the root CA of a mesh named "planet", with one intermediate CA that signs whatever a test asks for.
type CA struct {
	Root                         *trust.Root
	Authority, Recovery, Issuing ed25519.PrivateKey // the keys of the root CA, of its recovery, and of the intermediate CA
	Delegation                   *trust.Delegation  // the certificate of the intermediate CA
	grants                       uint64             // the number of the last grant
}

// NewCA makes a new mesh.
func NewCA() *CA {
	c := &CA{Authority: state.NewSigningKey(), Recovery: state.NewSigningKey()}
	genesis := trust.Genesis{Name: "planet", Authority: state.PublicKey(c.Authority), RecoveryHash: trust.RecoveryHash(c.Recovery.Public().(ed25519.PublicKey))}
	c.Root = Must(trust.NewRoot(Must(genesis.Encode()), nil))
	c.delegate()
	return c
}

// delegate creates a new intermediate CA for the founder's organisation, which may grant any prefix.
func (c *CA) delegate() {
	c.Issuing = state.NewSigningKey()
	c.Delegation = Must(trust.Delegation{
		Kind: trust.KindIssuer, Number: trust.NumberOf(""), Key: state.PublicKey(c.Issuing), Epoch: c.Root.Epoch(), Permissions: trust.MayRelay,
		Ranges:    []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")},
		NotBefore: time.Now().Add(-48 * time.Hour), NotAfter: time.Now().AddDate(10, 0, 0),
	}.Sign(c.Root.ID(), c.Authority))
}

// Organisation replaces the intermediate CA by an unrestricted CA of the named organisation. "" is the founder's organisation.
func (c *CA) Organisation(name string) {
	c.delegate()
	if name != "" {
		d := *c.Delegation
		d.Kind, d.Number, d.Organisation = trust.KindOrganisation, trust.NumberOf(name), name
		c.Delegation = Must(d.Sign(c.Root.ID(), c.Authority))
	}
}

// Rotate replaces the keys of both CAs, and returns the signed epoch that announces the new root key. The previous
// recovery key authorises the epoch, and the epoch has the hash of the next recovery key.
func (c *CA) Rotate() []byte {
	recovery := c.Recovery
	c.Authority, c.Recovery = state.NewSigningKey(), state.NewSigningKey()
	epoch := Must(trust.Epoch{
		Number: c.Root.Epoch() + 1, Key: state.PublicKey(c.Authority), OverlapUntil: time.Now().AddDate(0, 0, 31),
		NextRecovery: trust.RecoveryHash(c.Recovery.Public().(ed25519.PublicKey)), Recovery: state.PublicKey(recovery),
	}.Sign(c.Root.ID(), recovery, c.Authority))
	Must(c.Root.Extend(epoch))
	c.delegate()
	return epoch
}

// Revoke signs the revocation of a gateway's identity, which peers keep until the given time.
func (c *CA) Revoke(g *Gateway, until time.Time) []byte {
	return Must(trust.Revocation{
		Kind: trust.RevokeIdentity, Target: g.Chain.Certificate.Identity[:], KeepUntil: until.Truncate(time.Second), Number: 1,
	}.Sign(c.Root.ID(), c.Authority))
}

// Gateway is a test gateway that does not run. It has keys and a certificate, and can sign records.
type Gateway struct {
	Keys     state.Keys
	Chain    trust.Chain
	ID       trust.GatewayID
	Sequence uint64 // the sequence number of the last record
	ca       *CA
}

// Gateway certifies a new gateway for 30 days.
func (c *CA) Gateway(name, site string, prefixes ...string) *Gateway {
	g := &Gateway{Keys: Must(state.NewKeys()), ca: c}
	cert := trust.Certificate{Gateway: name, Site: site, Identity: state.PublicKey(g.Keys.Identity)}
	for _, p := range prefixes {
		c.grants++
		cert.Grants = append(cert.Grants, trust.Grant{Prefix: netip.MustParsePrefix(p), Number: c.grants})
	}
	g.Chain.Certificate = &cert
	g.ID = trust.IDOf(c.Root.ID(), cert.Identity)
	g.Renew()
	return g
}

// Renew applies the changes to a copy of the gateway's certificate, and has the current intermediate CA sign that copy as
// the next generation. The new chain replaces g.Chain, and is returned.
func (g *Gateway) Renew(changes ...func(*trust.Certificate)) trust.Chain {
	cert := *g.Chain.Certificate
	now := time.Now().Truncate(time.Second)
	cert.Generation++
	cert.NotBefore, cert.NotAfter = now.Add(-24*time.Hour), now.AddDate(0, 0, 30)
	Must(rand.Read(cert.Serial[:]))
	for _, change := range changes {
		change(&cert)
	}
	g.Chain = trust.Chain{Delegation: g.ca.Delegation, Certificate: Must(cert.Sign(g.ca.Root.ID(), g.ca.Delegation, g.ca.Issuing))}
	return g.Chain
}

// Record signs the gateway's next record, with endpoint 192.0.2.9:17946 and no routes unless changed.
func (g *Gateway) Record(changes ...func(*record.Record)) []byte {
	g.Sequence++
	r := record.Record{
		Chain: g.Chain, Sequence: g.Sequence, Endpoints: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.9:17946")},
		WireGuard: trust.ExchangeKey(g.Keys.WireGuard.PublicKey().Bytes()), Link: trust.ExchangeKey(g.Keys.Link.PublicKey().Bytes()),
		Capabilities: record.Abilities,
	}
	for _, change := range changes {
		change(&r)
	}
	return Must(r.Sign(g.ca.Root.ID(), g.Keys.Identity))
}

// Identity writes the gateway's keys and certificates to a new Store, and loads them as a starting gateway does.
func (g *Gateway) Identity() (*state.Identity, *Store) {
	store := new(Store)
	Must(store, state.SaveFiles(store, append(g.Keys.Files(),
		state.File{Name: state.FileGenesis, Data: g.ca.Root.Genesis.Raw()},
		state.File{Name: state.FileEpochs, Data: state.EncodeList(g.ca.Root.Epochs())},
		state.File{Name: state.FileDelegation, Data: g.Chain.Delegation.Raw()},
		state.File{Name: state.FileCertificate, Data: g.Chain.Certificate.Raw()},
	)...))
	return Must(state.Load(store, time.Now)), store
}
