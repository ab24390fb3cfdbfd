package trust

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Root is the trust anchor of a mesh: its genesis, and the epochs that have replaced the authority key since.
// Epochs are added and never removed. A Root is safe for concurrent use.
type Root struct {
	Genesis    *Genesis
	id         MeshID
	epochChain atomic.Pointer[[]*Epoch] // element i is epoch i+1; epoch 0 is the genesis

	delegations verifiedCache            // the delegations whose signatures were valid
	issuing     atomic.Pointer[[32]byte] // hash of the delegation that this gateway issues under; see SetOwnDelegation
}

// Genesis is the first object of a mesh. Its hash is the mesh ID.
type Genesis struct {
	Name         string
	Authority    [32]byte // the root CA key of epoch 0, an Ed25519 public key
	RecoveryHash [32]byte // RecoveryHash of the recovery key that may sign epoch 1
	// RootKeys are the keys of a multi-party (M-of-N) root CA, of which a majority must sign.
	// RootKeys is nil if Authority alone is the root CA.
	RootKeys [][32]byte
	// First is set together with RootKeys. It is the body of the only delegation that Authority may sign without those keys.
	First []byte
	raw   []byte
}

// Epoch replaces the authority key, for example after that key was lost or stolen.
//
// The genesis and each epoch publish the hash of a recovery key. Only that recovery key may sign the next epoch, which
// reveals the public recovery key and publishes the hash of another. Each recovery key is therefore good for one recovery.
type Epoch struct {
	Number       uint32
	Key          [32]byte  // the new authority key
	OverlapUntil time.Time // the delegations of the previous epoch stay valid until this time
	NextRecovery [32]byte  // RecoveryHash of the recovery key that may sign the next epoch
	Recovery     [32]byte  // the recovery key that signs this epoch
	raw          []byte
	object       wire.Object
}

// The field numbers of a genesis object and of an epoch object (docs/dev/protocol.md, section 2).
const (
	genesisFieldName         = 1
	genesisFieldAuthority    = 2
	genesisFieldRecoveryHash = 3
	genesisFieldRootKeys     = 4
	genesisFieldFirst        = 5

	epochFieldNumber       = 1
	epochFieldKey          = 2
	epochFieldOverlapUntil = 3
	epochFieldNextRecovery = 4
	epochFieldRecovery     = 5
)

// RecoveryHash returns the hash by which a genesis or an epoch commits to a recovery key without revealing that key.
func RecoveryHash(key ed25519.PublicKey) [32]byte { return hash("recovery", key) }

// Encode returns the genesis object.
func (g Genesis) Encode() ([]byte, error) {
	var w wire.Writer
	w.Name(genesisFieldName, g.Name)
	w.Field(genesisFieldAuthority, g.Authority[:])
	w.Field(genesisFieldRecoveryHash, g.RecoveryHash[:])
	var rootKeys []byte
	for _, key := range g.RootKeys {
		rootKeys = append(rootKeys, key[:]...)
	}
	w.Field(genesisFieldRootKeys, rootKeys)
	w.Field(genesisFieldFirst, g.First)
	return encode(wire.Genesis, MeshID{}, &w)
}

// DecodeGenesis reads a genesis object.
func DecodeGenesis(raw []byte) (*Genesis, error) {
	o, err := wire.Decode(wire.Genesis, raw)
	if err != nil {
		return nil, err
	}
	g := &Genesis{raw: bytes.Clone(raw)}
	r := wire.NewReader(o.Body)
	g.Name = r.RequiredName(genesisFieldName)
	r.RequiredFixed(genesisFieldAuthority, g.Authority[:])
	r.RequiredFixed(genesisFieldRecoveryHash, g.RecoveryHash[:])
	g.RootKeys, err = decodeRootKeys(r.Field(genesisFieldRootKeys))
	if g.RootKeys != nil {
		g.First = bytes.Clone(r.Required(genesisFieldFirst))
	}
	r.Fail(err)
	if err := r.Close(); err != nil {
		return nil, wrap("genesis", err)
	}
	return g, nil
}

// Raw returns the genesis object; do not change it.
func (g *Genesis) Raw() []byte { return g.raw }

// Sign returns the epoch object, signed by the recovery key and the new key.
func (e Epoch) Sign(mesh MeshID, recovery, authority ed25519.PrivateKey) ([]byte, error) {
	var w wire.Writer
	w.Uint32(epochFieldNumber, e.Number)
	w.Field(epochFieldKey, e.Key[:])
	w.Time(epochFieldOverlapUntil, e.OverlapUntil)
	w.Field(epochFieldNextRecovery, e.NextRecovery[:])
	w.Field(epochFieldRecovery, e.Recovery[:])
	return encode(wire.Epoch, mesh, &w, recovery, authority)
}

// decodeEpoch reads an epoch object; no signature is checked.
func decodeEpoch(raw []byte) (*Epoch, error) {
	raw = bytes.Clone(raw)
	o, err := wire.Decode(wire.Epoch, raw)
	if err != nil {
		return nil, err
	}
	e := &Epoch{raw: raw, object: o}
	r := wire.NewReader(o.Body)
	e.Number = r.Uint32(epochFieldNumber)
	r.RequiredFixed(epochFieldKey, e.Key[:])
	e.OverlapUntil = r.Time(epochFieldOverlapUntil)
	r.RequiredFixed(epochFieldNextRecovery, e.NextRecovery[:])
	r.RequiredFixed(epochFieldRecovery, e.Recovery[:])
	return e, r.Close()
}

// NewRoot verifies a genesis and the chain of epochs after it.
func NewRoot(genesis []byte, epochs [][]byte) (*Root, error) {
	g, err := DecodeGenesis(genesis)
	if err != nil {
		return nil, err
	}
	root := &Root{Genesis: g, id: hash("genesis", g.raw)}
	root.epochChain.Store(new([]*Epoch))
	for i, raw := range epochs {
		fresh, err := root.Extend(raw)
		if err != nil {
			return nil, err
		}
		if !fresh {
			return nil, fmt.Errorf("an earlier epoch where %d is wanted: %w", i+1, ErrFormat)
		}
	}
	return root, nil
}

// ErrFork says that one recovery secret has signed two different epochs. A gateway keeps the epoch that it saw first.
// Otherwise a secret that was already used could regain control of the mesh at any time.
var ErrFork = errors.New("its recovery secret has made another one before")

// Extend verifies the next epoch and appends it. fresh is false, without an error, if the root already has that epoch.
func (root *Root) Extend(raw []byte) (fresh bool, err error) {
	before := root.epochChain.Load()
	if slices.ContainsFunc(*before, func(e *Epoch) bool { return bytes.Equal(e.raw, raw) }) {
		return false, nil
	}
	e, err := decodeEpoch(raw)
	if err != nil {
		return false, wrap("epoch", err)
	}
	switch next := uint32(len(*before)) + 1; {
	case !e.object.Verify(root.id, 0, e.Recovery[:]) || !e.object.Verify(root.id, 1, e.Key[:]):
		// An epoch needs two signatures: the first by the recovery key, and the second by the new authority key.
		return false, wrap("epoch", ErrSignature)
	case e.Number == 0 || e.Number > next:
		return false, fmt.Errorf("epoch %d where %d is wanted: %w", e.Number, next, ErrFormat)
	case !root.Recovers(e.Number-1, e.Recovery[:]):
		return false, fmt.Errorf("epoch %d: recovery key was not committed to: %w", e.Number, ErrSignature)
	case e.Number < next: // the epoch is validly signed, but the root has a different epoch with this number
		return false, fmt.Errorf("epoch %d: %w", e.Number, ErrFork)
	}
	extended := append(slices.Clip(*before), e) // a copy, because other goroutines read the old slice
	if !root.epochChain.CompareAndSwap(before, &extended) {
		return root.Extend(raw) // a concurrent call has added an epoch
	}
	return true, nil
}

func (root *Root) epochs() []*Epoch { return *root.epochChain.Load() }

// Epoch returns the number of the newest epoch, which is 0 before the first recovery.
func (root *Root) Epoch() uint32 { return uint32(len(root.epochs())) }

// Recovers reports whether key is the recovery key that an epoch has committed to, and so may sign the next epoch.
// The root must know the epoch.
func (root *Root) Recovers(epoch uint32, key ed25519.PublicKey) bool {
	if epoch == 0 {
		// A multi-party root CA has no recovery, because no single secret may override that CA.
		return root.Genesis.RootKeys == nil && RecoveryHash(key) == root.Genesis.RecoveryHash
	}
	return RecoveryHash(key) == root.epochs()[epoch-1].NextRecovery
}

// ID returns the mesh ID.
func (root *Root) ID() MeshID { return root.id }

// Epochs returns the epoch objects, for tickets and introductions.
func (root *Root) Epochs() [][]byte {
	var out [][]byte
	for _, e := range root.epochs() {
		out = append(out, e.raw)
	}
	return out
}

// authority returns the root CA key of an epoch, and the time until which the delegations of that key stay valid.
// until is zero for the newest epoch, which has no end. ok is false if the epoch is not known.
func (root *Root) authority(epoch uint32) (key [32]byte, until time.Time, ok bool) {
	switch {
	case uint64(epoch) > uint64(len(root.epochs())):
		return key, until, false
	case epoch == 0:
		key = root.Genesis.Authority
	default:
		key = root.epochs()[epoch-1].Key
	}
	if uint64(epoch) < uint64(len(root.epochs())) {
		successor := root.epochs()[epoch]
		until = successor.OverlapUntil
	}
	return key, until, true
}
