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

// unfinishedMemory is longer than the 300 s for which a client pauses at most between two attempts (--connect-retry).
const unfinishedMemory = 10 * time.Minute

// handshakeLog maintains an Unfinished. It is safe for concurrent use.
type handshakeLog struct {
	mu         sync.Mutex // guards all below
	unfinished Unfinished
	last       time.Time // when a handshake last began
}

func (l *handshakeLog) begin() {
	l.mu.Lock()
	defer l.mu.Unlock()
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

func (l *handshakeLog) fail(peer netip.AddrPort, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if errors.Is(err, ErrRevoked) || errors.Is(err, errDisabled) {
		l.unfinished.Count = max(l.unfinished.Count-1, 0)
	} else {
		l.unfinished.LastError = fmt.Sprintf("%v: %v", peer, err)
	}
}

func (l *handshakeLog) snapshot() Unfinished {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unfinished.Count == 0 || time.Since(l.last) > unfinishedMemory {
		return Unfinished{}
	}
	return l.unfinished
}
