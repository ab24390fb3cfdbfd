package wgfast_test

import (
	"crypto/ecdh"
	"crypto/hkdf"
	"encoding/binary"
	"hash"
	"slices"

	"golang.org/x/crypto/blake2s"
	"golang.org/x/crypto/chacha20poly1305"
)

// This file is the peer of the differential test: the messages of the WireGuard paper, section 5.4, with no
// state machine, so that it can send any counter, timestamp and plaintext. It shares no code with the devices.

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func numberedKey(n uint32) *ecdh.PrivateKey {
	return must(ecdh.X25519().NewPrivateKey(digest(binary.LittleEndian.AppendUint32(nil, n))))
}

func exchange(private *ecdh.PrivateKey, public []byte) []byte {
	return must(private.ECDH(must(ecdh.X25519().NewPublicKey(public))))
}

func digest(parts ...[]byte) []byte {
	sum := blake2s.Sum256(slices.Concat(parts...))
	return sum[:]
}

// derive is the paper's KDF, which is HKDF without info.
func derive(chain, input []byte) (first, second, third []byte) {
	b := must(hkdf.Key(func() hash.Hash { return must(blake2s.New256(nil)) }, input, chain, "", 96))
	return b[:32], b[32:64], b[64:]
}

func encrypt(key []byte, counter uint64, plain, extra []byte) []byte {
	return must(chacha20poly1305.New(key)).Seal(nil, binary.LittleEndian.AppendUint64(make([]byte, 4), counter), plain, extra)
}

// setMAC1 fills in the first of the two MACs at the end of a handshake message.
func setMAC1(message, receiver []byte) []byte {
	mac := must(blake2s.New128(digest([]byte("mac1----"), receiver)))
	at := len(message) - 32
	mac.Write(message[:at])
	copy(message[at:], mac.Sum(nil))
	return message
}

// transcript is the chaining key and the hash of a handshake.
type transcript struct{ chain, hash []byte }

func newTranscript(responder []byte) transcript {
	chain := digest([]byte("Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s"))
	return transcript{chain, digest(digest(chain, []byte("WireGuard v1 zx2c4 Jason@zx2c4.com")), responder)}
}

func (t *transcript) mix(input []byte) (key []byte) {
	t.chain, key, _ = derive(t.chain, input)
	return key
}

func (t *transcript) record(field []byte) []byte {
	t.hash = digest(t.hash, field)
	return field
}

func (t *transcript) encrypt(key, plain []byte) []byte {
	return t.record(encrypt(key, 0, plain, t.hash))
}

// initiationTo returns the first message, and the chaining key after it.
func initiationTo(responder []byte, static, ephemeral *ecdh.PrivateKey, index uint32, timestamp uint64) (message, chain []byte) {
	t := newTranscript(responder)
	public := t.record(ephemeral.PublicKey().Bytes())
	t.mix(public)
	identity := t.encrypt(t.mix(exchange(ephemeral, responder)), static.PublicKey().Bytes())
	stamp := t.encrypt(t.mix(exchange(static, responder)), binary.BigEndian.AppendUint64(make([]byte, 4), timestamp))
	header := binary.LittleEndian.AppendUint32([]byte{1, 0, 0, 0}, index)
	return setMAC1(slices.Concat(header, public, identity, stamp, make([]byte, 32)), responder), t.chain
}

// sendingKey is what the peer needs to send to one device.
type sendingKey struct{ receiver, key []byte }

// keyFromResponse completes the handshake of initiationTo.
func keyFromResponse(response, chain []byte, static, ephemeral *ecdh.PrivateKey, preshared []byte) sendingKey {
	t, theirs := transcript{chain: chain}, response[12:44]
	for _, input := range [][]byte{theirs, exchange(ephemeral, theirs), exchange(static, theirs), preshared} {
		t.mix(input)
	}
	key, _, _ := derive(t.chain, nil)
	return sendingKey{response[4:8], key}
}

// responseTo answers the initiation of a device.
func responseTo(initiation, initiator []byte, static, ephemeral *ecdh.PrivateKey, preshared []byte) ([]byte, sendingKey) {
	t := newTranscript(static.PublicKey().Bytes())
	theirs := t.record(initiation[8:40])
	t.mix(theirs)
	t.mix(exchange(static, theirs))
	t.record(initiation[40:88])
	t.mix(exchange(static, initiator))
	t.record(initiation[88:116])
	public := t.record(ephemeral.PublicKey().Bytes())
	for _, input := range [][]byte{public, exchange(ephemeral, theirs), exchange(ephemeral, initiator)} {
		t.mix(input)
	}
	chain, tau, key := derive(t.chain, preshared)
	t.record(tau)
	message := slices.Concat([]byte{2, 0, 0, 0, 1, 2, 3, 4}, initiation[4:8], public, t.encrypt(key, nil), make([]byte, 32))
	_, send, _ := derive(chain, nil)
	return setMAC1(message, initiator), sendingKey{initiation[4:8], send}
}

func (k sendingKey) transport(counter uint64, plain []byte) []byte {
	return slices.Concat([]byte{4, 0, 0, 0}, k.receiver, binary.LittleEndian.AppendUint64(nil, counter), encrypt(k.key, counter, plain, nil))
}
