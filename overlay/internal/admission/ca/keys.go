package ca

import (
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Package overlay exports and documents these errors.
var (
	ErrNoRootKey      = errors.New("the key of the authority is not here")
	ErrRecoverySecret = errors.New("wrong recovery secret")
)

// ErrOtherKey says that a delegation is not for the key that this gateway generated for it.
var ErrOtherKey = errors.New("it is for a key that was not made here, or is installed already")

// SecretOf encodes a signing key.
func SecretOf(key ed25519.PrivateKey) meshtypes.Secret {
	return meshtypes.NewSecret(base64.RawURLEncoding.EncodeToString(key.Seed()))
}

// SigningKeyOf decodes the result of SecretOf.
func SigningKeyOf(s meshtypes.Secret) (ed25519.PrivateKey, error) {
	seed, err := base64.RawURLEncoding.DecodeString(s.Reveal())
	if err != nil || len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf(`%w: it has %d characters, want 43 letters, digits, "-" or "_"`, ErrRecoverySecret, len(s.Reveal()))
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// FormatPublicKey encodes a key for ParsePublicKey.
func FormatPublicKey(key [32]byte) string { return base64.StdEncoding.EncodeToString(key[:]) }

// ParsePublicKey decodes a key in base64. An empty text is the zero key.
func ParsePublicKey(text string) (trust.IdentityKey, error) {
	if text == "" {
		return trust.IdentityKey{}, nil
	}
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(b) != len(trust.IdentityKey{}) || trust.IdentityKey(b) == (trust.IdentityKey{}) {
		return trust.IdentityKey{}, errors.New("identity key: want 32 bytes in base64")
	}
	return trust.IdentityKey(b), nil
}

// LoadRootKey returns ErrNoRootKey unless the store has the key of the current root CA.
func LoadRootKey(store meshtypes.Store, root *trust.Root) (ed25519.PrivateKey, error) {
	key, err := state.LoadSigningKey(store, state.FileAuthority)
	missing := errors.Is(err, fs.ErrNotExist)
	replaced := err == nil && !root.IsAuthority(state.PublicKey(key))
	if missing || replaced {
		return nil, ErrNoRootKey
	}
	return key, err
}
