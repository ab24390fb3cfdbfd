package wgfast

import (
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/replay"
)

// Limits of a session (paper, section 6.1).
const (
	rekeyAfterMessages  = 1 << 60
	rejectAfterMessages = 1<<64 - 1<<13 - 1
	rekeyAfterTime      = 120 * time.Second
	rejectAfterTime     = 180 * time.Second
	// maxBatch is the most messages that are sent at once, and so the most by which
	// a session ends early.
	maxBatch = 128
)

// session is a pair of transport keys.
type session struct {
	peer      *Peer
	local     uint32 // index that the peer writes
	remote    uint32 // index that we write
	initiator bool
	born      time.Duration // on the clock of the device
	out, in   aead          // safe for concurrent use
	counter   atomic.Uint64 // of the next message
	unused    atomic.Bool   // the peer began it, and has not shown that it has the keys
	seen      replay.Filter // guarded by peer.delivery
}

func newSession(p *Peer, keys *transportKeys, local, remote uint32, initiator bool) *session {
	s := &session{
		peer: p, local: local, remote: remote, initiator: initiator, born: p.device.now(),
		out: newAEAD(&keys.send), in: newAEAD(&keys.receive),
	}
	s.unused.Store(!initiator)
	*keys = transportKeys{}
	return s
}

// take reserves n counters in a row, at most maxBatch, and returns the first. It
// reports false if the session is used up or was ended: none is ever used twice.
func (s *session) take(n int) (first uint64, ok bool) {
	for {
		first = s.counter.Load()
		if first >= rejectAfterMessages-maxBatch {
			return 0, false
		}
		if s.counter.CompareAndSwap(first, first+uint64(n)) {
			return first, true
		}
	}
}

// end makes sure that nothing is sent any more. What the peer sends is still read.
func (s *session) end() { s.counter.Store(rejectAfterMessages) }

// sends reports whether the session may be used for sending.
func (s *session) sends(now time.Duration) bool {
	return now-s.born < rejectAfterTime && s.counter.Load() < rejectAfterMessages-maxBatch
}

// worn reports whether we should ask for a new session after sending (paper,
// section 6.2).
func (s *session) worn(now time.Duration) bool {
	return s.initiator && now-s.born > rekeyAfterTime || s.counter.Load() > rekeyAfterMessages
}

// first reports whether a message that is authentic comes for the first time.
func (s *session) first(counter uint64) bool {
	return s.seen.ValidateCounter(counter, rejectAfterMessages)
}
