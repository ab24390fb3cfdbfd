package wgdev

import (
	"crypto/ecdh"
	"crypto/hmac"
	"hash"

	"golang.org/x/crypto/blake2s"
	"golang.org/x/crypto/chacha20poly1305"
	"golang.zx2c4.com/wireguard/device"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/chachapoly"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Message types and sizes of WireGuard's handshake (whitepaper, section 5.4).
const (
	typeInitiation = device.MessageInitiationType
	typeResponse   = device.MessageResponseType
	initiationSize = device.MessageInitiationSize
	responseSize   = device.MessageResponseSize
)

// Names of WireGuard's handshake (whitepaper, section 5.4).
const (
	construction = "Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s"
	identifier   = "WireGuard v1 zx2c4 Jason@zx2c4.com"
	labelMAC1    = "mac1----"
)

// initiationSender returns the public key of the sender of a handshake initiation that is addressed to own. wireguard-go
// drops some initiations silently, and the device needs their sender to start a handshake from this side instead.
//
// The function does the responder's steps of the whitepaper, section 5.4.2, and keeps no state. A valid result shows that
// the sender has that key, but not that the message is fresh: an initiation can be replayed.
func initiationSender(own *ecdh.PrivateKey, b []byte) (from trust.ExchangeKey, ok bool) {
	if len(b) != initiationSize || b[0] != typeInitiation {
		return from, false
	}
	public := own.PublicKey().Bytes()
	ephemeral, static, timestamp, mac1 := b[8:40], b[40:88], b[88:116], b[116:132]
	// Check mac1 first, which is cheap. It covers all bytes before it, and shows that the message is meant for own.
	macKey := digest([]byte(labelMAC1), public)
	mac, err := blake2s.New128(macKey[:])
	if err != nil {
		return from, false
	}
	mac.Write(b[:116])
	if !hmac.Equal(mac.Sum(nil), mac1) {
		return from, false
	}
	// chain is the chaining key, and h is the hash of the handshake so far.
	chain := blake2s.Sum256([]byte(construction))
	h := digest(chain[:], []byte(identifier))
	h = digest(h[:], public)
	h = digest(h[:], ephemeral)
	chain = derive(chain, ephemeral)[0]
	// The field static is the sender's public key, encrypted.
	senderKey, ok := openField(own, &chain, h, ephemeral, static)
	if !ok {
		return from, false
	}
	h = digest(h[:], static)
	// Anyone can name a key in static. Only the holder of its private key can encrypt the timestamp.
	if _, ok := openField(own, &chain, h, senderKey, timestamp); !ok {
		return from, false
	}
	return trust.ExchangeKey(senderKey), true
}

// openField mixes the shared secret of own and public into the chaining key, and decrypts a field of an initiation with
// the resulting key. It reports false if the field is not authentic.
func openField(own *ecdh.PrivateKey, chain *[blake2s.Size]byte, h [blake2s.Size]byte, public, field []byte) ([]byte, bool) {
	remote, err := ecdh.X25519().NewPublicKey(public)
	if err != nil {
		return nil, false
	}
	shared, err := own.ECDH(remote) // refuses low-order points
	if err != nil {
		return nil, false
	}
	keys := derive(*chain, shared)
	*chain = keys[0]
	aead, err := chachapoly.New(keys[1][:])
	if err != nil {
		return nil, false
	}
	opened, err := aead.Open(nil, make([]byte, chacha20poly1305.NonceSize), field, h[:])
	return opened, err == nil
}

// digest returns the hash of a followed by b.
func digest(a, b []byte) [blake2s.Size]byte {
	return blake2s.Sum256(append(append(make([]byte, 0, len(a)+len(b)), a...), b...))
}

// derive is KDF2 of the whitepaper, which is HKDF with BLAKE2s. It returns the next chaining key and an encryption key.
func derive(chain [blake2s.Size]byte, input []byte) (keys [2][blake2s.Size]byte) {
	sum := func(key []byte, parts ...[]byte) (out [blake2s.Size]byte) {
		m := hmac.New(newHash, key)
		for _, p := range parts {
			m.Write(p)
		}
		m.Sum(out[:0])
		return out
	}
	prk := sum(chain[:], input)
	keys[0] = sum(prk[:], []byte{1})
	keys[1] = sum(prk[:], keys[0][:], []byte{2})
	return keys
}

func newHash() hash.Hash {
	h, err := blake2s.New256(nil)
	if err != nil {
		panic(err) // only a key can be too long
	}
	return h
}
