package state

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Identity is this gateway as its store describes it, verified. The exported fields never change; renewals replace
// the certificate chain. Safe for concurrent use.
type Identity struct {
	Store   meshtypes.Store // the journal; all reads and writes go through it, and not through the argument of Load
	Keys    Keys
	Mesh    trust.MeshID
	ID      trust.GatewayID
	Root    *trust.Root
	Overlay netip.Addr       // this gateway's overlay address
	Block   netip.Prefix     // contains all overlay addresses of the mesh
	Seeds   []netip.AddrPort // the seeds of the ticket with which the gateway has joined

	journal *journal                           // the same value as Store
	wall    func() time.Time                   // reads the host's clock
	clock   clock                              // corrects wall; see Now
	damage  damage                             // knows the lost files; see Tolerate
	adopted atomic.Pointer[adoption]           // how the gateway got chain
	issuing atomic.Pointer[ed25519.PrivateKey] // nil unless this gateway is an issuer
	chain   atomic.Pointer[trust.Chain]        // the current certificate with its delegation

	mu      sync.Mutex // guards all below; held while signed objects are written
	epochs  int        // how many epochs of Root the journal has
	retired bool       // Retire has stored the keys of the next run
}

// Load reads and verifies the gateway in a store. wall reads the host's clock.
func Load(store meshtypes.Store, wall func() time.Time) (*Identity, error) {
	j, err := openJournal(store)
	if err != nil {
		return nil, err
	}
	store = j
	certificate, err := store.Load(FileCertificate)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrEmpty
	}
	if err != nil {
		return nil, err
	}
	s := &Identity{Store: store, journal: j, wall: wall}
	if s.Keys, err = LoadKeys(store); err != nil {
		return nil, err
	}
	if s.Root, err = loadRoot(store); err != nil {
		return nil, err
	}
	s.Mesh = s.Root.ID()
	s.epochs = len(s.Root.Epochs())
	delegation, err := store.Load(FileDelegation)
	if err != nil {
		return nil, err
	}
	chain, err := trust.DecodeChain(delegation, certificate)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", FileCertificate, err, ErrCorrupt)
	}
	if err := CheckEphemeral(chain.Certificate, wall()); err != nil {
		return nil, err
	}
	adopted, err := adoptionOf(store, chain)
	if err != nil {
		return nil, err
	}
	s.adopted.Store(adopted)
	if err := s.loadClock(); err != nil {
		return nil, err
	}
	if err := s.checkExpiry(chain, wall()); err != nil {
		return nil, err
	}
	s.chain.Store(&chain)
	s.ID = trust.IDOf(s.Mesh, chain.Certificate.Identity)
	s.Overlay = trust.OverlayAddr(s.Mesh, chain.Delegation.Organisation, chain.Certificate.Identity)
	s.Block = trust.OverlayBlock(s.Mesh)
	s.loadInventory()
	// Package ca begins a new ledger in place of a damaged ledger, and has no means to warn. So the damage is noted here.
	if s.clock.issuer {
		if _, err := store.Load(FileLedger); errors.Is(err, ErrCorrupt) {
			_ = s.Tolerate(FileLedger, err) // the file is not essential
		}
	}
	return s, s.Tolerate(FileSeeds, LoadJSON(store, FileSeeds, &s.Seeds))
}

// loadRoot reads the genesis and the epochs that followed it.
func loadRoot(store meshtypes.Store) (*trust.Root, error) {
	genesis, err := store.Load(FileGenesis)
	if err != nil {
		return nil, err
	}
	epochs, err := LoadList(store, FileEpochs)
	if err != nil {
		return nil, err
	}
	root, err := trust.NewRoot(genesis, epochs)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", FileGenesis, err, ErrCorrupt)
	}
	return root, nil
}

// Chain returns the current certificate with its delegation.
func (s *Identity) Chain() trust.Chain { return *s.chain.Load() }

// Certificate returns the current certificate.
func (s *Identity) Certificate() *trust.Certificate { return s.chain.Load().Certificate }

// Granted returns the prefixes that the current certificate grants.
func (s *Identity) Granted() []netip.Prefix { return s.Certificate().Prefixes() }

// IssuingKey returns nil unless this gateway is an issuer.
func (s *Identity) IssuingKey() ed25519.PrivateKey {
	if key := s.issuing.Load(); key != nil {
		return *key
	}
	return nil
}

// SetIssuingKey sets the key with which this gateway's record shows that it is an issuer; nil means none.
func (s *Identity) SetIssuingKey(key ed25519.PrivateKey) { s.issuing.Store(&key) }

// verify checks that a chain is valid and certifies this gateway's key.
func (s *Identity) verify(chain trust.Chain, now time.Time) error {
	if chain.Certificate.Identity != PublicKey(s.Keys.Identity) {
		return fmt.Errorf("%s: is for another identity than %s: %w", FileCertificate, FileIdentity, ErrCorrupt)
	}
	if err := s.Root.VerifyChain(chain, now); err != nil {
		return fmt.Errorf("own certificate: %w", err)
	}
	return nil
}

// Adopt verifies a renewed certificate, and makes it the current certificate. The new certificate must have a higher
// generation, and the same gateway name, site and organisation.
//
// A full disk must not end the membership, so a failed write is no error, and is retried as by SaveOrRetry. If the gateway
// restarts meanwhile, its peers return the certificate with its last record.
func (s *Identity) Adopt(delegation, certificate []byte) error {
	chain, err := trust.DecodeChain(delegation, certificate)
	if err != nil {
		return err
	}
	now := s.wall()
	// The wall clock decides, and not Now. An issuer whose clock was corrected can then replace the certificate that it signed
	// while the clock was ahead. Now is used only if the wall clock is too early for the new certificate.
	if now.Before(chain.Certificate.NotBefore.Add(-trust.Tolerance)) {
		now = s.Now()
	}
	if err := s.verify(chain, now); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retired {
		return loop.ErrClosed
	}
	old := s.Chain()
	renewed, current := chain.Certificate, old.Certificate
	if renewed.Gateway != current.Gateway || renewed.Generation <= current.Generation {
		return fmt.Errorf("renewed certificate is for %s generation %d, want %s above %d",
			renewed.Gateway, renewed.Generation, current.Gateway, current.Generation)
	}
	if renewed.Site != current.Site { // the ACL rules for this site would not apply
		return fmt.Errorf("renewed certificate is for site %s, want %s", renewed.Site, current.Site)
	}
	if renewed.Leaf != current.Leaf {
		return errors.New("a renewed certificate cannot make a leaf of a gateway, or a gateway of a leaf")
	}
	adopted, err := adoptionOf(s.Store, chain)
	if err != nil {
		return err
	}
	files := []File{{FileCertificate, certificate}}
	if !slices.Equal(old.Delegation.Raw(), delegation) {
		if chain.Delegation.Epoch < old.Delegation.Epoch || !chain.Delegation.SameOrganisation(old.Delegation) {
			return errors.New("renewed certificate is from a replaced root CA, or from another organisation")
		}
		files = slices.Insert(files, 0, File{FileDelegation, delegation})
	}
	_ = s.saveOrRetryLocked(files...) // The status warns until the files are written.
	s.adopted.Store(adopted)
	s.chain.Store(&chain)
	return nil
}

// Retire stores the keys and certificate of the next run, for a gateway that gives up its current identity.
// Adopt fails from then on, so that a late renewal of this run does not overwrite the files.
func (s *Identity) Retire(files []File) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.saveSignedLocked(files...)
	s.retired = err == nil
	return err
}

// SaveSigned stores files with signed objects: all files, or none if it returns an error. The caller changes its state in
// memory only afterwards.
// New epochs of the root CA are part of the commit, because the next start verifies the files against them.
func (s *Identity) SaveSigned(files ...File) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.saveSignedLocked(files...)
}

func (s *Identity) saveSignedLocked(files ...File) error {
	if epochs := s.Root.Epochs(); len(epochs) > s.epochs {
		s.journal.enqueue(File{FileEpochs, EncodeList(epochs)})
		s.epochs = len(epochs)
	}
	return s.journal.commit(files...)
}

// SaveOrRetry is SaveSigned for what must take effect even with a full disk, such as a revocation. After an error
// the files are part of every later commit until one succeeds, and Unsaved fires.
func (s *Identity) SaveOrRetry(files ...File) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.saveOrRetryLocked(files...)
}

func (s *Identity) saveOrRetryLocked(files ...File) error {
	s.journal.enqueue(files...)
	err := s.saveSignedLocked()
	if err != nil {
		s.journal.dirty.Fire()
	}
	return err
}

// Flush retries the files that SaveOrRetry could not store. It returns nil if the disk has all of them.
func (s *Identity) Flush() error { return s.journal.commit() }

// Checkpoint is Flush, and also fails while committed files cannot be copied out of the write-ahead log.
func (s *Identity) Checkpoint() error { return s.journal.checkpoint() }

// Unsaved fires when Checkpoint has work to do. It is meant for Saver.Dirty.
func (s *Identity) Unsaved() loop.Trigger { return s.journal.dirty }
