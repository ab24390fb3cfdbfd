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

// cookieLife is how long a cookie and the secret behind it are good: two minutes
// (paper, sections 5.4.4 and 5.4.7).
const cookieLife = 120 * time.Second

// mac is Mac of the paper: keyed BLAKE2s with 16 bytes of output.
func mac(key []byte, b []byte) (sum [macSize]byte) {
	h, err := blake2s.New128(key)
	if err != nil {
		panic(err) // only a key can be too long
	}
	h.Write(b)
	h.Sum(sum[:0])
	return sum
}

// split returns what the first and the second MAC of a handshake message cover.
func split(b []byte) (first, second []byte) {
	return b[:len(b)-2*macSize], b[:len(b)-macSize]
}

// guard decides whether a handshake message may cost us public-key work (paper,
// section 5.3). Safe for concurrent use.
type guard struct {
	mac1Key   Key
	cookieKey Key

	mu     sync.Mutex // guards the two below
	secret Key
	since  time.Time
}

func newGuard(public *Key) *guard {
	return &guard{mac1Key: digest([]byte(labelMAC1), public[:]), cookieKey: digest([]byte(labelCookie), public[:])}
}

// meant reports whether the sender knows our public key.
func (g *guard) meant(b []byte) bool {
	covered, rest := split(b)
	sum := mac(g.mac1Key[:], covered)
	return hmac.Equal(sum[:], rest[len(covered):])
}

// reachable reports whether the sender got our cookie at its address.
func (g *guard) reachable(b, address []byte) bool {
	g.mu.Lock()
	secret, fresh := g.secret, !g.since.IsZero() && time.Since(g.since) <= cookieLife
	g.mu.Unlock()
	if !fresh {
		return false
	}
	cookie := mac(secret[:], address)
	_, covered := split(b)
	sum := mac(cookie[:], covered)
	return hmac.Equal(sum[:], b[len(covered):])
}

// reply writes the cookie for the sender of a handshake message (paper, section
// 5.4.7).
func (g *guard) reply(b, address []byte) []byte {
	g.mu.Lock()
	if g.since.IsZero() || time.Since(g.since) > cookieLife {
		_, _ = rand.Read(g.secret[:]) // never fails
		g.since = time.Now()
	}
	secret := g.secret
	g.mu.Unlock()
	cookie := mac(secret[:], address)
	out := make([]byte, 8, cookieSize)
	out[0] = typeCookie
	copy(out[4:], b[4:8])
	var nonce [chacha20poly1305.NonceSizeX]byte
	_, _ = rand.Read(nonce[:]) // never fails
	out = append(out, nonce[:]...)
	first, second := split(b)
	return newXAEAD(&g.cookieKey).Seal(out, nonce[:], cookie[:], second[len(first):])
}

func newXAEAD(key *Key) aead {
	a, err := chacha20poly1305.NewX(key[:])
	if err != nil {
		panic(err) // only the length of a key can be wrong
	}
	return a
}

// jar keeps the cookie that a peer gave us.
type jar struct {
	cookie [macSize]byte
	since  time.Time     // of cookie; zero: there is none
	last   [macSize]byte // first MAC of the last message, which a reply answers
	sender uint32        // index in that message
	sent   bool          // there was one
}

// sign writes both MACs of a message to the peer with that public key (paper,
// section 5.4.4).
func (j *jar) sign(b []byte, peer *Key) {
	key := digest([]byte(labelMAC1), peer[:])
	first, second := split(b)
	j.last = mac(key[:], first)
	j.sender, j.sent = binary.LittleEndian.Uint32(b[4:]), true
	copy(b[len(first):], j.last[:])
	if !j.since.IsZero() && time.Since(j.since) <= cookieLife {
		sum := mac(j.cookie[:], second)
		copy(b[len(second):], sum[:])
	}
}

// take reads a reply of the peer. It is kept for the next message; the one that
// it answers is not sent again for it (paper, section 6.6).
func (j *jar) take(b []byte, peer *Key) bool {
	if !j.sent || binary.LittleEndian.Uint32(b[4:]) != j.sender {
		return false
	}
	key := digest([]byte(labelCookie), peer[:])
	cookie, err := newXAEAD(&key).Open(nil, b[8:32], b[32:], j.last[:])
	if err != nil {
		return false
	}
	j.cookie, j.since = [macSize]byte(cookie), time.Now()
	return true
}
