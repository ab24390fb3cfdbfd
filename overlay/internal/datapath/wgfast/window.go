package wgfast

import (
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// windowSize is the number of new handshakes that may be in progress.
	windowSize = 64
	// windowTimeout is how long an unanswered handshake keeps its place. It exceeds the longest RTT on earth, 0.7 s.
	windowTimeout = time.Second
	// slackFactor multiplies Config.Slack, because a handshake waits behind other handshakes at both ends.
	slackFactor = 3
)

// handshakeWindow bounds the handshakes that a device initiates. As in a congestion window, each completed handshake
// makes room for the next, so a device with packets for hundreds of peers initiates only as fast as responses arrive.
// Retransmissions need no place, so that silent peers do not keep other peers waiting.
type handshakeWindow struct {
	slack func() time.Duration // Config.Slack

	mu      sync.Mutex          // guards the fields below; taken after Peer.mu
	started map[*Peer]time.Time // when each peer got its place
	waiting []*Peer             // in the order of their arrival
	timer   *time.Timer         // calls advance while peers wait
}

// enter reports whether a peer may initiate now. If not, the window calls sendInitiation when the peer has a place.
func (w *handshakeWindow) enter(p *Peer) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, hasPlace := w.started[p]; hasPlace {
		return true
	}
	if len(w.waiting) == 0 && w.takePlaceLocked(p) {
		return true
	}
	if !slices.Contains(w.waiting, p) {
		w.waiting = append(w.waiting, p)
		w.scheduleLocked()
	}
	return false
}

// leave removes a peer whose handshake has completed or is not needed any more. The caller must not hold Peer.mu.
func (w *handshakeWindow) leave(p *Peer) {
	w.mu.Lock()
	delete(w.started, p)
	w.waiting = slices.DeleteFunc(w.waiting, func(other *Peer) bool { return other == p })
	w.mu.Unlock()
	w.advance()
}

// advance starts the handshakes of the waiting peers for which there is room.
func (w *handshakeWindow) advance() {
	w.mu.Lock()
	admitted := 0
	for admitted < len(w.waiting) && w.takePlaceLocked(w.waiting[admitted]) {
		admitted++
	}
	next := slices.Clone(w.waiting[:admitted])
	w.waiting = slices.Delete(w.waiting, 0, admitted)
	w.scheduleLocked()
	w.mu.Unlock()
	for _, p := range next {
		p.sendInitiation(false) // not a retransmission
	}
}

// patience returns what an overloaded device adds to the timeouts of a handshake.
func (w *handshakeWindow) patience() time.Duration {
	if w.slack == nil {
		return 0
	}
	return slackFactor * w.slack()
}

// takePlaceLocked gives a peer a place, and reports false if the window is full. The window shrinks as its timeout grows.
func (w *handshakeWindow) takePlaceLocked(p *Peer) bool {
	timeout := windowTimeout + w.patience()
	size := int(windowSize * windowTimeout / timeout)
	if len(w.started) >= size {
		maps.DeleteFunc(w.started, func(_ *Peer, at time.Time) bool { return time.Since(at) >= timeout })
	}
	if len(w.started) >= size {
		return false
	}
	if w.started == nil {
		w.started = make(map[*Peer]time.Time)
	}
	w.started[p] = time.Now()
	return true
}

// scheduleLocked sets the timer to the timeout of the oldest place if peers wait, and otherwise stops the timer.
func (w *handshakeWindow) scheduleLocked() {
	if w.timer != nil {
		w.timer.Stop()
	}
	if len(w.waiting) == 0 {
		return
	}
	timeout := windowTimeout + w.patience()
	wait := windowTimeout // the overload may end sooner
	for _, at := range w.started {
		wait = min(wait, timeout-time.Since(at))
	}
	w.timer = time.AfterFunc(wait, w.advance)
}
