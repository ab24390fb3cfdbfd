package wgfast

import (
	"crypto/hmac"
	"crypto/rand"
	"hash"

	"golang.org/x/crypto/blake2s"
	"golang.org/x/crypto/chacha20poly1305"
	"golang.org/x/crypto/curve25519"
)

// Names that are mixed into handshakes (paper, section 5.4).
const (
	construction = "Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s"
	identifier   = "WireGuard v1 zx2c4 Jason@zx2c4.com"
	labelMAC1    = "mac1----"
	labelCookie  = "cookie--"
)

// Key is an X25519 key, or a secret of that size.
type Key [32]byte

// symmetric is the state that both sides of a handshake compute: C and H in
// section 5.4 of the paper.
type symmetric struct{ chain, hash Key }

// newSymmetric begins a handshake with the owner of the public key.
func newSymmetric(responder *Key) (s symmetric) {
	s.chain = blake2s.Sum256([]byte(construction))
	s.hash = s.chain
	s.mixHash([]byte(identifier))
	s.mixHash(responder[:])
	return s
}

func (s *symmetric) mixHash(b []byte) { s.hash = digest(s.hash[:], b) }

// mixKey is Kdf1 of the paper.
func (s *symmetric) mixKey(b []byte) {
	prk := keyed(s.chain[:], b)
	s.chain = keyed(prk[:], []byte{1})
}

// mixKeyed is Kdf2: the second output is a key for the next field.
func (s *symmetric) mixKeyed(b []byte) (key Key) {
	s.chain, key = kdf2(&s.chain, b)
	return key
}

// mixPreshared is Kdf3 with the pre-shared key, as section 5.4.3 uses it.
func (s *symmetric) mixPreshared(psk *Key) (key Key) {
	prk := keyed(s.chain[:], psk[:])
	s.chain = keyed(prk[:], []byte{1})
	tau := keyed(prk[:], s.chain[:], []byte{2})
	s.mixHash(tau[:])
	return keyed(prk[:], tau[:], []byte{3})
}

// seal encrypts a field under a key that is used once, and mixes it in.
func (s *symmetric) seal(key *Key, field []byte) []byte {
	var nonce [chacha20poly1305.NonceSize]byte
	sealed := newAEAD(key).Seal(nil, nonce[:], field, s.hash[:])
	s.mixHash(sealed)
	return sealed
}

// open is the other side of seal.
func (s *symmetric) open(key *Key, sealed []byte) ([]byte, bool) {
	var nonce [chacha20poly1305.NonceSize]byte
	field, err := newAEAD(key).Open(nil, nonce[:], sealed, s.hash[:])
	if err != nil {
		return nil, false
	}
	s.mixHash(sealed)
	return field, true
}

// erase forgets the state.
func (s *symmetric) erase() { *s = symmetric{} }

func kdf2(chain *Key, b []byte) (first, second Key) {
	prk := keyed(chain[:], b)
	first = keyed(prk[:], []byte{1})
	second = keyed(prk[:], first[:], []byte{2})
	return first, second
}

func digest(parts ...[]byte) (sum Key) {
	h := newHash()
	for _, p := range parts {
		h.Write(p)
	}
	h.Sum(sum[:0])
	return sum
}

// keyed is Hmac of the paper.
func keyed(key []byte, parts ...[]byte) (sum Key) {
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
		panic(err) // only a key can be too long
	}
	return h
}

func newAEAD(key *Key) aead {
	a, err := chacha20poly1305.New(key[:])
	if err != nil {
		panic(err) // only the length of a key can be wrong
	}
	return a
}

// aead is cipher.AEAD, as far as it is needed.
type aead interface {
	Seal(dst, nonce, plaintext, additionalData []byte) []byte
	Open(dst, nonce, ciphertext, additionalData []byte) ([]byte, error)
}

// newPrivate makes an ephemeral key pair.
func newPrivate() (private, public Key, err error) {
	_, _ = rand.Read(private[:]) // never fails
	public, err = publicOf(&private)
	return private, public, err
}

func publicOf(private *Key) (public Key, err error) {
	b, err := curve25519.X25519(private[:], curve25519.Basepoint)
	copy(public[:], b)
	return public, err
}

// agree is DH of the paper. It refuses public keys of low order, whose result is predictable.
func agree(private *Key, public []byte) (shared Key, err error) {
	b, err := curve25519.X25519(private[:], public)
	copy(shared[:], b)
	clear(b)
	return shared, err
}
