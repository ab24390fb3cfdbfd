package openvpn

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"
)

// Unfinished describes the handshakes that clients have begun since a handshake last succeeded. It leaves out revoked and
// disabled clients. The zero value means none.
type Unfinished struct {
	Count int
	// Since is when the first of them began.
	Since time.Time
	// LastError names the client and the cause of the last failure. It is empty while all of them are in progress.
	LastError string
}

// unfinishedMemory is how long the count lasts after the last handshake has begun. It is longer than the 300 s for which
// a client pauses at most between two attempts (--connect-retry).
const unfinishedMemory = 10 * time.Minute

// handshakeLog maintains an Unfinished. It is safe for concurrent use.
type handshakeLog struct {
	mu         sync.Mutex // guards all below
	unfinished Unfinished
	last       time.Time // when a handshake last began
	// unreadable has the sources of resets that have failed the wrapping. The value is the session that was last counted,
	// or zero if the source has sent only one such reset.
	unreadable map[netip.Addr]sessionID
}

var errUnreadable = errors.New("the first packet does not fit the key of tls-auth, tls-crypt or tls-crypt-v2")

// failUnreadable records a reset that fails the protection of the control channel. Each session counts once. The first packet
// of an address does not count, because a port scan sends one packet and a client tries again.
func (l *handshakeLog) failUnreadable(peer netip.AddrPort, session sessionID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	counted, isKnown := l.unreadable[peer.Addr()]
	switch {
	case !isKnown:
		if l.unreadable == nil || len(l.unreadable) == maxHandshakes {
			l.unreadable = make(map[netip.Addr]sessionID)
		}
		l.unreadable[peer.Addr()] = sessionID{}
	case counted != session:
		l.unreadable[peer.Addr()] = session
		l.beginLocked()
		l.unfinished.LastError = fmt.Sprintf("%v: %v", peer, errUnreadable)
	}
}

func (l *handshakeLog) begin() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.beginLocked()
}

func (l *handshakeLog) beginLocked() {
	now := time.Now()
	if l.unfinished.Count == 0 || now.Sub(l.last) > unfinishedMemory {
		l.unfinished = Unfinished{Since: now}
	}
	l.unfinished.Count++
	l.last = now
}

func (l *handshakeLog) succeed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unfinished = Unfinished{}
}

// fail records why a handshake has failed. A revoked or disabled client is refused on purpose, so fail removes its
// handshake from the count.
func (l *handshakeLog) fail(peer netip.AddrPort, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if errors.Is(err, ErrRevoked) || errors.Is(err, errDisabled) {
		l.unfinished.Count = max(l.unfinished.Count-1, 0)
	} else {
		l.unfinished.LastError = fmt.Sprintf("%v: %v", peer, err)
	}
}

// snapshot returns the zero value if no handshake has begun within unfinishedMemory.
func (l *handshakeLog) snapshot() Unfinished {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unfinished.Count == 0 || time.Since(l.last) > unfinishedMemory {
		return Unfinished{}
	}
	return l.unfinished
}
