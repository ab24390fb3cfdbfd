package wgfast

import (
	"crypto/ecdh"
	"encoding/binary"
	"errors"

	"golang.zx2c4.com/wireguard/tai64n"
)

// A handshake has two messages and five steps:
//
//  1. The initiator calls createInitiation, and keeps an initiatorState.
//  2. The responder calls consumeInitiation, which reveals the initiator's public key, and looks up that peer.
//  3. The responder calls authenticate with the keys of that peer.
//  4. The responder calls createResponse, which yields its transport keys.
//  5. The initiator calls consumeResponse, which yields the same keys with send and receive swapped.
//
// Both sides must mix the same values into their symmetricState in the same order, which the paper prescribes.

// identity is the static key pair of this device.
type identity struct {
	private *ecdh.PrivateKey
	public  Key
}

func newIdentity(private Key) (identity, error) {
	key, err := ecdh.X25519().NewPrivateKey(private[:])
	if err != nil {
		return identity{}, err
	}
	return identity{key, Key(key.PublicKey().Bytes())}, nil
}

// peerKeys are the long-term keys for the handshakes with a peer.
type peerKeys struct {
	public       Key // the static public key of the peer
	staticShared Key // the precomputed DH of both static keys
	preshared    Key // zero if there is none (paper, section 5.2)
}

// precompute returns the long-term keys for a peer. It fails for a public key of low order.
func (id *identity) precompute(public, preshared Key) (peerKeys, error) {
	shared, err := dh(id.private, public[:])
	return peerKeys{public, shared, preshared}, err
}

// keyPair has the keys of one cipher.
type keyPair struct{ send, receive Key }

// transportKeys are the result of a handshake: WireGuard's keys (paper, section 5.4.5), and the keys for AES-256-GCM.
type transportKeys struct {
	keyPair
	aes keyPair
}

// deriveTransportKeys returns the keys of one side, given the final chaining key.
func deriveTransportKeys(chainingKey *Key, initiator bool) transportKeys {
	derive := func(input string) keyPair {
		fromInitiator, fromResponder := kdf2(chainingKey, []byte(input))
		if initiator {
			return keyPair{send: fromInitiator, receive: fromResponder}
		}
		return keyPair{send: fromResponder, receive: fromInitiator}
	}
	return transportKeys{keyPair: derive(""), aes: derive(labelAES)}
}

// initiatorState is the handshake state that the initiator keeps until the response arrives.
type initiatorState struct {
	state     symmetricState
	ephemeral *ecdh.PrivateKey
	sender    uint32 // the sender index of the initiation
}

func (h *initiatorState) erase() {
	h.state.erase()
	h.ephemeral = nil
}

// createInitiation returns a handshake initiation, in which the MACs are still zero (paper, section 5.4.2). sender is
// this device's index for the handshake.
func (id *identity) createInitiation(peer *peerKeys, sender uint32, now tai64n.Timestamp) ([]byte, *initiatorState, error) {
	private, err := newEphemeral()
	if err != nil {
		return nil, nil, err
	}
	public := Key(private.PublicKey().Bytes())
	h := &initiatorState{state: newSymmetricState(&peer.public), ephemeral: private, sender: sender}
	b := make([]byte, 0, initiationSize)
	b = append(b, typeInitiation, 0, 0, 0)
	b = binary.LittleEndian.AppendUint32(b, sender)
	b = append(b, public[:]...)
	h.state.mixKey(public[:])
	h.state.mixHash(public[:])
	// The DH of our ephemeral key and the peer's static key encrypts our static public key.
	shared, err := dh(private, peer.public[:])
	if err != nil {
		return nil, nil, err
	}
	key := h.state.mixAndDeriveKey(shared[:])
	b = append(b, h.state.encryptAndHash(&key, id.public[:])...)
	// The DH of both static keys encrypts the timestamp.
	key = h.state.mixAndDeriveKey(peer.staticShared[:])
	b = append(b, h.state.encryptAndHash(&key, now[:])...)
	return b[:initiationSize], h, nil
}

// responderState is the handshake state of the responder, between an initiation and its response.
type responderState struct {
	public    Key // the initiator's static public key; not authentic until authenticate succeeds
	state     symmetricState
	ephemeral Key    // the initiator's ephemeral public key
	sender    uint32 // the sender index of the initiation
	timestamp []byte // encrypted
}

// consumeInitiation decrypts the initiator's static public key, by which the caller finds the peer. It reports false
// if the key does not decrypt.
func (id *identity) consumeInitiation(b []byte) (*responderState, bool) {
	h := &responderState{
		state:     newSymmetricState(&id.public),
		sender:    binary.LittleEndian.Uint32(b[handshakeSender:]),
		ephemeral: Key(b[initiationEphemeral:initiationStatic]),
		timestamp: b[initiationTimestamp:initiationMAC1],
	}
	h.state.mixKey(h.ephemeral[:])
	h.state.mixHash(h.ephemeral[:])
	shared, err := dh(id.private, h.ephemeral[:])
	if err != nil {
		return nil, false
	}
	key := h.state.mixAndDeriveKey(shared[:])
	static, ok := h.state.decryptAndHash(&key, b[initiationStatic:initiationTimestamp])
	if !ok {
		return nil, false
	}
	h.public = Key(static)
	return h, true
}

// authenticate decrypts the timestamp, which proves that the initiation was created with the peer's static private
// key. The caller must check the timestamp, because the initiation may be a replay.
func (h *responderState) authenticate(peer *peerKeys) (timestamp tai64n.Timestamp, ok bool) {
	key := h.state.mixAndDeriveKey(peer.staticShared[:])
	b, ok := h.state.decryptAndHash(&key, h.timestamp)
	if !ok {
		return timestamp, false
	}
	return tai64n.Timestamp(b), true
}

// createResponse returns the handshake response, in which the MACs are still zero, and the transport keys (paper,
// section 5.4.3). sender is this device's index for the session.
func (h *responderState) createResponse(peer *peerKeys, sender uint32) ([]byte, transportKeys, error) {
	private, err := newEphemeral()
	if err != nil {
		return nil, transportKeys{}, err
	}
	public := Key(private.PublicKey().Bytes())
	b := make([]byte, 0, responseSize)
	b = append(b, typeResponse, 0, 0, 0)
	b = binary.LittleEndian.AppendUint32(b, sender)
	b = binary.LittleEndian.AppendUint32(b, h.sender)
	b = append(b, public[:]...)
	s := &h.state
	defer s.erase()
	s.mixKey(public[:])
	s.mixHash(public[:])
	// Mix in the DH of our ephemeral key with each of the initiator's two keys.
	for _, theirs := range []*Key{&h.ephemeral, &peer.public} {
		shared, err := dh(private, theirs[:])
		if err != nil {
			return nil, transportKeys{}, err
		}
		s.mixKey(shared[:])
	}
	key := s.mixPreshared(&peer.preshared)
	b = append(b, s.encryptAndHash(&key, nil)...) // an empty field, whose tag authenticates the response
	const initiator = false
	return b[:responseSize], deriveTransportKeys(&s.chainingKey, initiator), nil
}

var errResponse = errors.New("the response is not from the peer")

// consumeResponse verifies a handshake response and returns the transport keys. It works on a copy of the state,
// so that a forged response cannot abort the handshake.
func (h *initiatorState) consumeResponse(id *identity, peer *peerKeys, b []byte) (transportKeys, error) {
	s := h.state
	defer s.erase()
	ephemeral := b[responseEphemeral:responseEmpty]
	s.mixKey(ephemeral)
	s.mixHash(ephemeral)
	// Mix in the DH of the responder's ephemeral key with each of our two keys.
	for _, ours := range []*ecdh.PrivateKey{h.ephemeral, id.private} {
		shared, err := dh(ours, ephemeral)
		if err != nil {
			return transportKeys{}, err
		}
		s.mixKey(shared[:])
	}
	key := s.mixPreshared(&peer.preshared)
	if _, ok := s.decryptAndHash(&key, b[responseEmpty:responseMAC1]); !ok {
		return transportKeys{}, errResponse
	}
	const initiator = true
	return deriveTransportKeys(&s.chainingKey, initiator), nil
}
