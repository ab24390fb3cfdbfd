package wgfast

import (
	"bytes"
	"sync"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tai64n"
)

const (
	// maxStaged is the number of packets that may wait for a session; older packets are dropped. It is QueueStagedSize
	// of wireguard-go (device/queueconstants_default.go).
	maxStaged = 128
	// minInitiationInterval is the minimum time between two accepted initiations of a peer. It is
	// HandshakeInitationRate of wireguard-go (device/constants.go).
	minInitiationInterval = 20 * time.Millisecond
)

// Peer is a WireGuard peer. It costs no goroutine, and little memory while there is no session.
//
// A peer has up to three sessions, so that a rekey loses no packet. The device sends under current, and also receives
// under previous and next. If this device has initiated the handshake, the new session becomes current when the response
// arrives. If the peer has initiated, the new session waits in next until the peer's first transport message confirms
// that the peer has the keys. In both cases the old current session becomes previous.
type Peer struct {
	device   *Device
	endpoint conn.Endpoint

	rx, tx             atomic.Uint64           // bytes of messages
	lastHandshakeNanos atomic.Int64            // when the last handshake completed, in Unix nanoseconds; 0 if none has
	current            atomic.Pointer[session] // the session for sending, or nil; written under mu
	timers             timers
	delivery           sequencer   // keeps received packets in order
	timerCallback      func()      // runTimers, stored because each method value allocates
	rekeyedOnReceive   atomic.Bool // the receive path has started a handshake, because the current session expires soon
	out                sendState   // guarded by the sender's lock

	mu              sync.Mutex // guards the fields below
	keys            peerKeys
	removed         bool
	cookie          cookieState
	handshake       *initiatorState  // the handshake that this device initiated; nil if none is in progress
	retransmissions int32            // how often the initiation was repeated since the last new reason for a handshake
	lastSent        time.Duration    // when this device last sent an initiation or a response
	hasSent         bool             // lastSent is valid
	lastAccepted    time.Duration    // when this device last accepted an initiation
	hasAccepted     bool             // lastAccepted is valid
	lastTimestamp   tai64n.Timestamp // the greatest timestamp of an accepted initiation
	next            *session         // a session that the peer initiated and has not confirmed yet
	previous        *session         // the session before current, for messages that are still in flight
}

// sendInitiation starts a handshake, unless a handshake message was sent within rekeyTimeout (paper, section 6.1).
// retransmission is false if there is a new reason for a handshake, which restarts the count of retransmissions.
// A new handshake may have to wait for room in the handshakeWindow.
func (p *Peer) sendInitiation(retransmission bool) {
	d := p.device
	p.mu.Lock()
	if !retransmission {
		p.retransmissions = 0
	}
	now := d.now()
	// A new initiation would make the late response to the last one invalid.
	pause := rekeyTimeout
	if p.handshake != nil && !retransmission {
		pause += d.window.patience()
	}
	sentRecently := p.hasSent && now-p.lastSent < pause
	if p.removed || !d.running.Load() || sentRecently {
		p.mu.Unlock()
		return
	}
	isNew := p.handshake == nil && !retransmission
	if isNew && !d.window.enter(p) {
		p.mu.Unlock()
		return
	}
	p.lastSent = now
	p.hasSent = true
	p.abortHandshakeLocked()
	index := d.indices.add(p)
	b, handshake, err := d.identity.createInitiation(&p.keys, index, timestampOf(d.wallClock()))
	if err != nil { // not expected: AddPeer has validated the peer's key
		d.indices.remove(index)
		p.mu.Unlock()
		d.reportError("create an initiation", err)
		return
	}
	p.handshake = handshake
	p.cookie.addMACs(b, &p.keys.public)
	p.mu.Unlock()
	p.timers.clear(keepaliveTimer) // the initiation makes a keepalive unnecessary
	p.sendHandshake([][]byte{b}, len(b))
	p.setTimer(retransmitTimer, rekeyTimeout+d.window.patience()+jitter())
}

// abortHandshakeLocked discards the handshake that this device initiated, if there is any.
func (p *Peer) abortHandshakeLocked() {
	if p.handshake != nil {
		p.device.indices.remove(p.handshake.sender)
		p.handshake.erase()
		p.handshake = nil
	}
}

// handleInitiation responds to an initiation, and reports whether it did. It refuses an initiation that is not
// authentic, is a replay, or exceeds the rate limit (paper, sections 5.1 and 5.4.2).
// size is the length of the initiation, for the byte counter.
func (p *Peer) handleInitiation(handshake *responderState, size int) bool {
	d := p.device
	p.mu.Lock()
	timestamp, ok := handshake.authenticate(&p.keys)
	if ok {
		d.reportInitiation(handshake.public)
	}
	now := d.now()
	replayed := !timestamp.After(p.lastTimestamp)
	tooSoon := p.hasAccepted && now-p.lastAccepted <= minInitiationInterval
	if !ok || p.removed || replayed || tooSoon {
		p.mu.Unlock()
		return false
	}
	p.lastTimestamp = timestamp
	p.lastAccepted = now
	p.hasAccepted = true
	p.lastSent = now
	p.hasSent = true
	// If both sides initiate at once and each side aborts its own handshake, neither handshake completes. The two
	// handshakes share only the static keys, so the side with the smaller public key continues both.
	if bytes.Compare(d.identity.public[:], p.keys.public[:]) > 0 {
		p.abortHandshakeLocked()
	}
	index := d.indices.add(p)
	b, keys, err := handshake.createResponse(&p.keys, index)
	if err != nil {
		d.indices.remove(index)
		p.mu.Unlock()
		return false
	}
	p.cookie.addMACs(b, &p.keys.public)
	const initiator = false
	p.rotateLocked(newSession(p, &keys, index, handshake.sender, initiator))
	p.mu.Unlock()
	p.rx.Add(uint64(size))
	p.timers.clear(newHandshakeTimer)      // the peer is not silent
	p.setTimer(eraseKeysTimer, eraseAfter) // the time counts from the newest session
	p.timers.clear(keepaliveTimer)         // the response makes a keepalive unnecessary
	p.sendHandshake([][]byte{b}, len(b))
	return true
}

// handleResponse completes the handshake that this device initiated. It reports false if b is not the response to
// that handshake. receiver and sender are the indices in b.
func (p *Peer) handleResponse(b []byte, receiver, sender uint32) bool {
	d := p.device
	p.mu.Lock()
	if p.removed || p.handshake == nil || p.handshake.sender != receiver {
		p.mu.Unlock()
		return false
	}
	keys, err := p.handshake.consumeResponse(&d.identity, &p.keys, b)
	if err != nil {
		p.mu.Unlock()
		return false
	}
	p.handshake.erase()
	p.handshake = nil
	const initiator = true
	p.rotateLocked(newSession(p, &keys, receiver, sender, initiator))
	p.mu.Unlock()
	p.rx.Add(uint64(len(b)))
	p.timers.clear(newHandshakeTimer)      // the peer is not silent
	p.setTimer(eraseKeysTimer, eraseAfter) // the time counts from the newest session
	p.handshakeCompleted()
	p.sendKeepalive() // confirms the session to the responder (paper, section 5.4.5)
	return true
}

// rotateLocked installs a new session. The initiator uses the session at once. The responder waits until a
// transport message confirms the session.
func (p *Peer) rotateLocked(s *session) {
	p.device.indices.setSession(s)
	if !s.initiator {
		p.dropSessionLocked(p.next)
		p.dropSessionLocked(p.previous)
		p.next = s
		p.previous = nil
		return
	}
	// The session in next stays, and the current session becomes previous. Here this package differs from wireguard-go,
	// which drops the current session if next holds a session. After simultaneous handshakes, the peer still sends under
	// the current session for another round trip.
	p.dropSessionLocked(p.previous)
	p.previous = p.current.Swap(s)
}

// dropSessionLocked removes the index of a session, so that incoming messages cannot find the session. s may be nil.
func (p *Peer) dropSessionLocked(s *session) {
	if s != nil {
		p.device.indices.remove(s.localIndex)
	}
}

// confirmSession makes the next session the current session, after its first authentic transport message.
func (p *Peer) confirmSession(s *session) {
	p.mu.Lock()
	if p.next != s {
		p.mu.Unlock()
		return
	}
	// A restart may have expired s and then completed a newer session, whose confirmation has not reached the peer. s must
	// not replace that session, or nothing could be sent until the next handshake, which may wait for rekeyTimeout.
	now := p.device.now()
	if current := p.current.Load(); !s.canSend(now) && current != nil && current.canSend(now) {
		p.dropSessionLocked(p.previous)
		p.previous = s
		p.next = nil
		p.mu.Unlock()
		return
	}
	// If both sides have initiated at once, the peer's handshake has succeeded, and this device's handshake is not needed.
	// A handshake that this device has started later must continue. The two times tell the cases apart: handleInitiation
	// sets both to the same value, and a later initiation of this device advances lastSent.
	if p.handshake != nil && p.lastSent == p.lastAccepted {
		p.abortHandshakeLocked()
	}
	p.dropSessionLocked(p.previous)
	p.previous = p.current.Load()
	p.next = nil
	p.current.Store(s)
	p.mu.Unlock()
	p.handshakeCompleted()
	p.flush()
}

// handshakeCompleted stops the retransmissions and records the time of the handshake.
func (p *Peer) handshakeCompleted() {
	p.timers.clear(retransmitTimer)
	p.rekeyedOnReceive.Store(false)
	p.lastHandshakeNanos.Store(time.Now().UnixNano())
	p.mu.Lock()
	p.retransmissions = 0
	p.mu.Unlock()
	p.device.window.leave(p)
}

// restart stops sending under all sessions, and starts a handshake.
func (p *Peer) restart() {
	p.mu.Lock()
	p.abortHandshakeLocked()
	p.hasSent = false // so that sendInitiation does not wait for rekeyTimeout
	if s := p.current.Load(); s != nil {
		s.expire()
	}
	if p.next != nil {
		p.next.expire()
	}
	p.mu.Unlock()
	p.sendInitiation(false) // not a retransmission
}

// erase discards all sessions, the handshake state and the queued packets.
func (p *Peer) erase() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.eraseLocked()
}

func (p *Peer) eraseLocked() {
	for _, s := range []*session{p.next, p.previous, p.current.Load()} {
		p.dropSessionLocked(s)
	}
	p.next = nil
	p.previous = nil
	p.current.Store(nil)
	p.abortHandshakeLocked()
	p.device.sender.purge(p)
}

// stop shuts the peer down permanently.
func (p *Peer) stop() {
	p.mu.Lock()
	p.removed = true
	p.mu.Unlock()
	p.device.sender.remove(p)
	p.timers.stop()
	p.erase()
	p.device.window.leave(p)
}

// setTimer sets one of the peer's timers to expire after a delay.
func (p *Peer) setTimer(id timerID, delay time.Duration) {
	p.timers.set(id, p.device.now(), delay, p.timerCallback)
}

// runTimers is the callback of the runtime timer.
func (p *Peer) runTimers() { p.timers.runExpired(p.device.now, p.timerExpired, p.timerCallback) }

// timerExpired takes the action of a timer.
func (p *Peer) timerExpired(id timerID) {
	switch id {
	case retransmitTimer:
		p.retransmitInitiation()
	case keepaliveTimer:
		p.sendKeepalive()
	case newHandshakeTimer:
		p.sendInitiation(false)
	case eraseKeysTimer:
		p.erase()
	}
}

// retransmitInitiation retransmits an initiation that got no response, or gives up (paper, section 6.4).
func (p *Peer) retransmitInitiation() {
	p.mu.Lock()
	if p.retransmissions <= maxRetransmissions {
		p.retransmissions++
		p.mu.Unlock()
		p.sendInitiation(true)
		return
	}
	p.mu.Unlock()
	// Give up: drop the waiting packets, and make sure that the remaining keys are erased later.
	p.device.sender.purge(p)
	p.timers.clear(keepaliveTimer)
	if !p.timers.isSet(eraseKeysTimer) {
		p.setTimer(eraseKeysTimer, eraseAfter)
	}
}

// sendHandshake sends and counts handshake messages, which bypass the send queue.
func (p *Peer) sendHandshake(messages [][]byte, size int) {
	p.tx.Add(uint64(size))
	if err := p.device.bind.Send(messages, p.endpoint); err != nil {
		p.device.reportError("send to "+p.endpoint.DstToString(), err)
	}
}
