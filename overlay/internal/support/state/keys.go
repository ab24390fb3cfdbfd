package state

import (
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	fileLink      = "link.key"
	fileWireGuard = "wireguard.key"
)

// Keys are the three independent key pairs of a gateway.
type Keys struct {
	Identity  ed25519.PrivateKey
	Link      *ecdh.PrivateKey
	WireGuard *ecdh.PrivateKey
}

// NewKeys generates keys.
func NewKeys() (Keys, error) {
	link, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return Keys{}, err
	}
	wg, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return Keys{}, err
	}
	return Keys{Identity: NewSigningKey(), Link: link, WireGuard: wg}, nil
}

// LoadKeys reads what Keys.Files describes.
func LoadKeys(store meshtypes.Store) (k Keys, err error) {
	if k.Identity, err = LoadSigningKey(store, FileIdentity); err != nil {
		return Keys{}, err
	}
	if k.Link, err = loadExchangeKey(store, fileLink); err != nil {
		return Keys{}, err
	}
	if k.WireGuard, err = loadExchangeKey(store, fileWireGuard); err != nil {
		return Keys{}, err
	}
	return k, nil
}

// Files returns the state files of the keys.
func (k Keys) Files() []File {
	return []File{KeyFile(FileIdentity, k.Identity.Seed()), KeyFile(fileLink, k.Link.Bytes()), KeyFile(fileWireGuard, k.WireGuard.Bytes())}
}

// NewSigningKey generates an Ed25519 key.
func NewSigningKey() ed25519.PrivateKey {
	var seed [ed25519.SeedSize]byte
	_, _ = rand.Read(seed[:]) // never fails (crypto/rand)
	return ed25519.NewKeyFromSeed(seed[:])
}

// PublicKey returns the public half of a signing key.
func PublicKey(key ed25519.PrivateKey) [32]byte { return [32]byte(key.Public().(ed25519.PublicKey)) }

// KeyFile encodes 32 secret bytes as a line of base64.
func KeyFile(name string, key []byte) File {
	return File{name, []byte(base64.StdEncoding.EncodeToString(key) + "\n")}
}

// LoadSigningKey reads a KeyFile with the seed of an Ed25519 key.
func LoadSigningKey(store meshtypes.Store, name string) (ed25519.PrivateKey, error) {
	seed, err := loadKey(store, name)
	if err != nil {
		return nil, err
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

func loadExchangeKey(store meshtypes.Store, name string) (*ecdh.PrivateKey, error) {
	b, err := loadKey(store, name)
	if err != nil {
		return nil, err
	}
	k, err := ecdh.X25519().NewPrivateKey(b)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", name, err, ErrCorrupt)
	}
	return k, nil
}

func loadKey(store meshtypes.Store, name string) ([]byte, error) {
	b, err := store.Load(name)
	if err != nil {
		return nil, err
	}
	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(string(b)))
	if err != nil || len(key) != 32 {
		return nil, fmt.Errorf("%s: want 32 bytes in base64: %w", name, ErrCorrupt)
	}
	return key, nil
}
