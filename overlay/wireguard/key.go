package wireguard

import (
	"crypto/ecdh"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
)

// keySize is the length of every key of WireGuard in bytes.
const keySize = 32

// ErrKey is returned for a text that is not a WireGuard key.
var ErrKey = errors.New("not a WireGuard key: want 44 characters of base64, as wg genkey and wg pubkey print them")

// PublicKey is the public key of one end.
type PublicKey [keySize]byte

// ParsePublicKey reads what wg pubkey prints. The error is ErrKey.
func ParsePublicKey(text string) (PublicKey, error) {
	b, err := parseKey(text)
	if err == nil && b == (PublicKey{}) {
		err = ErrKey // no private key has this public key
	}
	return b, err
}

// String is the key in base64, as wg shows it.
func (k PublicKey) String() string { return base64.StdEncoding.EncodeToString(k[:]) }

// IsZero reports whether there is no key.
func (k PublicKey) IsZero() bool { return k == PublicKey{} }

// Secret is a private or a preshared key. It prints as [redacted].
type Secret struct{ b [keySize]byte }

// NewPrivateKey generates a private key.
func NewPrivateKey() Secret {
	var s Secret
	_, _ = rand.Read(s.b[:]) // it never fails
	// Clamped, as wg genkey does (RFC 7748, section 5), so that all tools print the same text.
	s.b[0] &= 248
	s.b[31] = s.b[31]&127 | 64
	return s
}

// ParseSecret reads what wg genkey and wg genpsk print. The error is ErrKey, and never contains the
// text.
func ParseSecret(text string) (Secret, error) {
	b, err := parseKey(text)
	return Secret{b}, err
}

// Format writes [redacted] for every verb.
func (s Secret) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, "[redacted]") }

// MarshalText always fails, so that a secret is never serialised by accident.
func (s Secret) MarshalText() ([]byte, error) {
	return nil, errors.New("a secret key is not marshalled; use Reveal")
}

// Reveal is the key in base64.
func (s Secret) Reveal() string { return base64.StdEncoding.EncodeToString(s.b[:]) }

// IsZero reports whether there is no key.
func (s Secret) IsZero() bool { return s == Secret{} }

// Public returns the public key of a private key.
func (s Secret) Public() PublicKey {
	key, err := s.private()
	if err != nil {
		return PublicKey{}
	}
	return PublicKey(key.PublicKey().Bytes())
}

func (s Secret) private() (*ecdh.PrivateKey, error) { return ecdh.X25519().NewPrivateKey(s.b[:]) }

// parseKey decodes a key from base64. It decodes strictly, so that each key has exactly one text.
func parseKey(text string) (out [keySize]byte, err error) {
	if len(text) != base64.StdEncoding.EncodedLen(keySize) {
		return out, ErrKey
	}
	b, err := base64.StdEncoding.Strict().DecodeString(text)
	if err != nil || len(b) != keySize {
		return out, ErrKey
	}
	return [keySize]byte(b), nil
}
