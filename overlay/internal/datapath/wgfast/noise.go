package wgfast

import (
	"crypto/ecdh"
	"crypto/hmac"
	"crypto/rand"
	"hash"

	"golang.org/x/crypto/blake2s"
	"golang.org/x/crypto/chacha20poly1305"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/chachapoly"
)

// These strings are mixed into handshakes (paper, section 5.4).
const (
	construction = "Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s"
	identifier   = "WireGuard v1 zx2c4 Jason@zx2c4.com"
	labelMAC1    = "mac1----"
	labelCookie  = "cookie--"
)

// Key is an X25519 key, or a secret of that size.
type Key [32]byte

// symmetricState is the state that both sides of a handshake compute: the chaining key C and the hash H (paper,
// section 5.4). The chaining key accumulates the secrets of the handshake, and all keys are derived from it. The hash
// accumulates the public transcript. Each encrypted field has the hash as additional data, so a field decrypts only if
// both sides have seen the same transcript.
//
// Kdf1, Kdf2 and Kdf3 of the paper are HKDF (RFC 5869) with one, two and three outputs. HKDF first extracts a
// pseudorandom key, prk. Output n is then the HMAC, under prk, of output n-1 and the byte n.
type symmetricState struct{ chainingKey, hash Key }

// newSymmetricState returns the initial state of a handshake, given the responder's static public key.
func newSymmetricState(responder *Key) (s symmetricState) {
	s.chainingKey = blake2s.Sum256([]byte(construction))
	s.hash = s.chainingKey
	s.mixHash([]byte(identifier))
	s.mixHash(responder[:])
	return s
}

func (s *symmetricState) mixHash(b []byte) { s.hash = hashOf(s.hash[:], b) }

// mixKey mixes b into the chaining key. It is Kdf1 of the paper.
func (s *symmetricState) mixKey(b []byte) {
	prk := hmacOf(s.chainingKey[:], b)
	s.chainingKey = hmacOf(prk[:], []byte{1})
}

// mixAndDeriveKey mixes b into the chaining key, and returns a key for the next encrypted field. It is Kdf2 of the paper.
func (s *symmetricState) mixAndDeriveKey(b []byte) (key Key) {
	s.chainingKey, key = kdf2(&s.chainingKey, b)
	return key
}

// mixPreshared mixes the pre-shared key into the chaining key and the hash, and returns a key for the next encrypted
// field. It is Kdf3, as section 5.4.3 uses it.
func (s *symmetricState) mixPreshared(psk *Key) (key Key) {
	prk := hmacOf(s.chainingKey[:], psk[:])
	s.chainingKey = hmacOf(prk[:], []byte{1})
	tau := hmacOf(prk[:], s.chainingKey[:], []byte{2})
	s.mixHash(tau[:])
	return hmacOf(prk[:], tau[:], []byte{3})
}

// encryptAndHash encrypts a field under a single-use key, and mixes the ciphertext into the hash.
func (s *symmetricState) encryptAndHash(key *Key, field []byte) []byte {
	var nonce [chacha20poly1305.NonceSize]byte
	ciphertext := newAEAD(key).Seal(nil, nonce[:], field, s.hash[:])
	s.mixHash(ciphertext)
	return ciphertext
}

// decryptAndHash decrypts a field, and mixes the ciphertext into the hash if the field is authentic.
func (s *symmetricState) decryptAndHash(key *Key, ciphertext []byte) ([]byte, bool) {
	var nonce [chacha20poly1305.NonceSize]byte
	field, err := newAEAD(key).Open(nil, nonce[:], ciphertext, s.hash[:])
	if err != nil {
		return nil, false
	}
	s.mixHash(ciphertext)
	return field, true
}

// erase zeroes the state.
func (s *symmetricState) erase() { *s = symmetricState{} }

// kdf2 is Kdf2 of the paper: HKDF with two outputs.
func kdf2(chain *Key, b []byte) (first, second Key) {
	prk := hmacOf(chain[:], b)
	first = hmacOf(prk[:], []byte{1})
	second = hmacOf(prk[:], first[:], []byte{2})
	return first, second
}

// hashOf is Hash of the paper, over the concatenated parts.
func hashOf(parts ...[]byte) (sum Key) {
	h := newHash()
	for _, p := range parts {
		h.Write(p)
	}
	h.Sum(sum[:0])
	return sum
}

// hmacOf is Hmac of the paper.
func hmacOf(key []byte, parts ...[]byte) (sum Key) {
	h := hmac.New(newHash, key)
	for _, p := range parts {
		h.Write(p)
	}
	h.Sum(sum[:0])
	return sum
}

func newHash() hash.Hash {
	h, err := blake2s.New256(nil)
	if err != nil {
		panic(err) // fails only for a key that is too long
	}
	return h
}

func newAEAD(key *Key) aead {
	a, err := chachapoly.New(key[:])
	if err != nil {
		panic(err) // fails only for a key of the wrong length
	}
	return a
}

// aead has the methods of cipher.AEAD that this package calls.
type aead interface {
	Seal(dst, nonce, plaintext, additionalData []byte) []byte
	Open(dst, nonce, ciphertext, additionalData []byte) ([]byte, error)
}

// newEphemeral makes an ephemeral key pair.
func newEphemeral() (*ecdh.PrivateKey, error) {
	var secret Key
	defer clear(secret[:])
	_, _ = rand.Read(secret[:]) // never fails
	return ecdh.X25519().NewPrivateKey(secret[:])
}

// dh is DH of the paper. It refuses public keys of low order, whose result is predictable. The private key is parsed
// already, because parsing derives the public key, which costs as much as DH itself.
func dh(private *ecdh.PrivateKey, public []byte) (shared Key, err error) {
	remote, err := ecdh.X25519().NewPublicKey(public)
	if err != nil {
		return shared, err
	}
	b, err := private.ECDH(remote)
	copy(shared[:], b)
	clear(b)
	return shared, err
}
