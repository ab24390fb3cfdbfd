package wgfast

import (
	"crypto/hmac"
	"crypto/rand"
	"encoding/binary"
	"sync"
	"time"

	"golang.org/x/crypto/blake2s"
	"golang.org/x/crypto/chacha20poly1305"
)

// Cookies protect a device against a flood of handshake messages, which cost public-key work. Every initiation and
// response ends with two MACs. The first, mac1, is keyed with the receiver's public key, and is always required. The
// second, mac2, is keyed with a cookie, and is required only while the receiver is under load.
//
// A cookie is a MAC of the sender's source address, under a secret of the receiver. Under load, the receiver answers a
// message without a valid mac2 with a cookie reply. The sender uses that cookie when it retransmits, and so proves that
// its source address is not forged.

// cookieLifetime is how long a cookie and the secret behind the cookie are valid (paper, sections 5.4.4 and
// 5.4.7).
const cookieLifetime = 120 * time.Second

// mac is Mac of the paper: keyed BLAKE2s with 16 bytes of output.
func mac(key []byte, b []byte) (sum [macSize]byte) {
	h, err := blake2s.New128(key)
	if err != nil {
		panic(err) // fails only for a key of the wrong length
	}
	h.Write(b)
	h.Sum(sum[:0])
	return sum
}

// macInputs returns the parts of a handshake message that mac1 and mac2 cover.
func macInputs(b []byte) (mac1Input, mac2Input []byte) {
	return b[:len(b)-2*macSize], b[:len(b)-macSize]
}

// cookieChecker verifies the MACs of incoming handshake messages before any public-key work, and creates cookie
// replies (paper, section 5.3). It is safe for concurrent use.
type cookieChecker struct {
	mac1Key   Key
	cookieKey Key

	mu            sync.Mutex // guards secret and secretCreated
	secret        Key
	secretCreated time.Time
}

func newCookieChecker(public *Key) *cookieChecker {
	return &cookieChecker{
		mac1Key:   hashOf([]byte(labelMAC1), public[:]),
		cookieKey: hashOf([]byte(labelCookie), public[:]),
	}
}

// validMAC1 verifies mac1, which proves that the sender knows this device's public key.
func (c *cookieChecker) validMAC1(b []byte) bool {
	covered, throughMAC1 := macInputs(b)
	sum := mac(c.mac1Key[:], covered)
	return hmac.Equal(sum[:], throughMAC1[len(covered):])
}

// validMAC2 verifies mac2, which proves that the sender has received a cookie at its source address.
func (c *cookieChecker) validMAC2(b, address []byte) bool {
	c.mu.Lock()
	secret := c.secret
	fresh := !c.secretCreated.IsZero() && time.Since(c.secretCreated) <= cookieLifetime
	c.mu.Unlock()
	if !fresh {
		return false
	}
	cookie := mac(secret[:], address)
	_, covered := macInputs(b)
	sum := mac(cookie[:], covered)
	return hmac.Equal(sum[:], b[len(covered):])
}

// createReply returns the cookie reply to the handshake message b, which came from address (paper, section 5.4.7). It
// first replaces the secret if that has expired.
func (c *cookieChecker) createReply(b, address []byte) []byte {
	c.mu.Lock()
	if c.secretCreated.IsZero() || time.Since(c.secretCreated) > cookieLifetime {
		_, _ = rand.Read(c.secret[:]) // never fails
		c.secretCreated = time.Now()
	}
	secret := c.secret
	c.mu.Unlock()
	cookie := mac(secret[:], address)
	out := make([]byte, cookieNonce, cookieSize)
	out[0] = typeCookie
	copy(out[cookieReceiver:], b[handshakeSender:][:indexSize])
	var nonce [chacha20poly1305.NonceSizeX]byte
	_, _ = rand.Read(nonce[:]) // never fails
	out = append(out, nonce[:]...)
	mac1Input, mac2Input := macInputs(b)
	mac1 := mac2Input[len(mac1Input):] // as additional data, mac1 binds the reply to the message
	return newXAEAD(&c.cookieKey).Seal(out, nonce[:], cookie[:], mac1)
}

func newXAEAD(key *Key) aead {
	a, err := chacha20poly1305.NewX(key[:])
	if err != nil {
		panic(err) // fails only for a key of the wrong length
	}
	return a
}

// cookieState holds the latest cookie from a peer, and adds the MACs to the handshake messages for that peer.
type cookieState struct {
	cookie     [macSize]byte
	received   time.Time     // zero if there is no cookie
	lastMAC1   [macSize]byte // mac1 of the last message sent, which authenticates a cookie reply
	lastSender uint32        // the sender index of that message
	sent       bool          // lastMAC1 and lastSender are valid
}

// addMACs writes mac1 and mac2 of a message to the peer with the given public key (paper, section 5.4.4).
func (c *cookieState) addMACs(b []byte, peer *Key) {
	key := hashOf([]byte(labelMAC1), peer[:])
	mac1Input, mac2Input := macInputs(b)
	c.lastMAC1 = mac(key[:], mac1Input)
	c.lastSender = binary.LittleEndian.Uint32(b[handshakeSender:])
	c.sent = true
	copy(b[len(mac1Input):], c.lastMAC1[:])
	if !c.received.IsZero() && time.Since(c.received) <= cookieLifetime {
		sum := mac(c.cookie[:], mac2Input)
		copy(b[len(mac2Input):], sum[:])
	}
}

// consumeReply stores the cookie of a cookie reply for the next handshake message. The reply triggers no
// retransmission (paper, section 6.6). consumeReply reports whether b is an authentic reply to the last message sent.
func (c *cookieState) consumeReply(b []byte, peer *Key) bool {
	if !c.sent || binary.LittleEndian.Uint32(b[cookieReceiver:]) != c.lastSender {
		return false
	}
	key := hashOf([]byte(labelCookie), peer[:])
	cookie, err := newXAEAD(&key).Open(nil, b[cookieNonce:cookieValue], b[cookieValue:], c.lastMAC1[:])
	if err != nil {
		return false
	}
	c.cookie = [macSize]byte(cookie)
	c.received = time.Now()
	return true
}
