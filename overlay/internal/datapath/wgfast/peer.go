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
	// maxStaged is how many packets wait for a session, the newest ones:
	// QueueStagedSize of wireguard-go (device/queueconstants_default.go).
	maxStaged = 128
	// initiationEvery is the least time between two initiations of a peer that
	// are answered: HandshakeInitationRate of wireguard-go (device/constants.go).
	initiationEvery = 20 * time.Millisecond
)

// Peer is a WireGuard peer. It costs no goroutine, and little memory while there is no session.
type Peer struct {
	device   *Device
	endpoint conn.Endpoint

	rx, tx   atomic.Uint64           // bytes of messages
	shaken   atomic.Int64            // end of the last handshake, in Unix nanoseconds; 0: there was none
	current  atomic.Pointer[session] // written under mu
	timers   timers
	delivery sequencer   // of received packets
	wake     func()      // ring, made once: a function value is memory
	late     atomic.Bool // a new session was asked for because the present one ends soon
	out      sendState   // guarded by the sender's lock

	mu       sync.Mutex // guards the rest
	relation relation
	gone     bool
	jar      jar
	opening  *opening      // nil: no handshake is in progress
	attempts int32         // to open, since there was a reason
	asked    time.Duration // when we sent the last handshake message
	hasAsked bool
	heard    time.Duration // when the last initiation was answered
	hasHeard bool
	latest   tai64n.Timestamp // of those
	next     *session         // we responded, and nothing came under it yet
	previous *session
}

// initiate begins a handshake, unless one began just now (paper, section 6.1).
func (p *Peer) initiate(repeated bool) {
	d := p.device
	p.mu.Lock()
	if !repeated {
		p.attempts = 0
	}
	now := d.now()
	if p.gone || !d.running.Load() || p.hasAsked && now-p.asked < rekeyTimeout {
		p.mu.Unlock()
		return
	}
	p.asked, p.hasAsked = now, true
	p.forgetLocked()
	number := d.index.add(p)
	b, o, err := d.identity.initiate(&p.relation, number, timestampOf(d.wallClock()))
	if err != nil { // the key of the peer was good when it was added
		d.index.remove(number)
		p.mu.Unlock()
		d.trouble("create an initiation", err)
		return
	}
	p.opening = o
	p.jar.sign(b, &p.relation.public)
	p.mu.Unlock()
	p.timers.clear(passiveKeepalive)
	p.transmit([][]byte{b}, len(b))
	p.set(repeatHandshake, rekeyTimeout+jitter())
}

// forgetLocked ends a handshake that we began.
func (p *Peer) forgetLocked() {
	if p.opening != nil {
		p.device.index.remove(p.opening.sender)
		p.opening.erase()
		p.opening = nil
	}
}

// called answers an initiation that is authentic, unless it is a recording or one
// of too many (paper, section 5.1 and 5.4.2), and reports whether it did.
func (p *Peer) called(c *initiator, size int) bool {
	d := p.device
	p.mu.Lock()
	at, ok := c.vouched(&p.relation)
	now := d.now()
	if !ok || p.gone || !at.After(p.latest) || p.hasHeard && now-p.heard <= initiationEvery {
		p.mu.Unlock()
		return false
	}
	p.latest, p.heard, p.hasHeard = at, now, true
	p.asked, p.hasAsked = now, true
	// Of two handshakes that cross, neither ends if each side forgets its own. They have
	// nothing in common but static keys, so the side with the smaller one goes on with both.
	if bytes.Compare(d.identity.public[:], p.relation.public[:]) > 0 {
		p.forgetLocked()
	}
	number := d.index.add(p)
	b, keys, err := c.respond(&p.relation, number)
	if err != nil {
		d.index.remove(number)
		p.mu.Unlock()
		return false
	}
	p.jar.sign(b, &p.relation.public)
	p.rotateLocked(newSession(p, &keys, number, c.sender, false))
	p.mu.Unlock()
	p.rx.Add(uint64(size))
	p.timers.clear(silence)
	p.set(eraseKeys, eraseAfter)
	p.timers.clear(passiveKeepalive)
	p.transmit([][]byte{b}, len(b))
	return true
}

// answered takes the response to our initiation, and reports whether it is that.
func (p *Peer) answered(b []byte, receiver, sender uint32) bool {
	d := p.device
	p.mu.Lock()
	if p.gone || p.opening == nil || p.opening.sender != receiver {
		p.mu.Unlock()
		return false
	}
	keys, err := p.opening.finish(&d.identity, &p.relation, b)
	if err != nil {
		p.mu.Unlock()
		return false
	}
	p.opening.erase()
	p.opening = nil
	p.rotateLocked(newSession(p, &keys, receiver, sender, true))
	p.mu.Unlock()
	p.rx.Add(uint64(len(b)))
	p.timers.clear(silence)
	p.set(eraseKeys, eraseAfter)
	p.complete()
	p.keepalive() // confirms the session to the responder (paper, section 5.4.5)
	return true
}

// rotateLocked puts a new session in its place. A session that we began is used at
// once; one that the peer began when it has shown that it has the keys.
func (p *Peer) rotateLocked(s *session) {
	p.device.index.bind(s)
	if !s.initiator {
		p.dropLocked(p.next)
		p.dropLocked(p.previous)
		p.next, p.previous = s, nil
		return
	}
	// With a session in next, wireguard-go drops the current one. After handshakes that cross, the peer sends
	// under the current session for another round trip, so all three stay.
	p.dropLocked(p.previous)
	p.previous = p.current.Swap(s)
}

func (p *Peer) dropLocked(s *session) {
	if s != nil {
		p.device.index.remove(s.local)
	}
}

// confirm is called with the session of an authentic message: the first one makes
// a session that the peer began the present one.
func (p *Peer) confirm(s *session) {
	p.mu.Lock()
	if p.next != s {
		p.mu.Unlock()
		return
	}
	if p.opening != nil && p.asked == p.heard { // ours was in progress when the peer initiated
		p.forgetLocked()
	}
	p.dropLocked(p.previous)
	p.previous, p.next = p.current.Load(), nil
	p.current.Store(s)
	p.mu.Unlock()
	p.complete()
	p.flush()
}

// complete notes that a handshake has succeeded.
func (p *Peer) complete() {
	p.timers.clear(repeatHandshake)
	p.late.Store(false)
	p.shaken.Store(time.Now().UnixNano())
	p.mu.Lock()
	p.attempts = 0
	p.mu.Unlock()
}

// restart gives up all sessions and begins a new one.
func (p *Peer) restart() {
	p.mu.Lock()
	p.forgetLocked()
	p.hasAsked = false
	if s := p.current.Load(); s != nil {
		s.end()
	}
	if p.next != nil {
		p.next.end()
	}
	p.mu.Unlock()
	p.initiate(false)
}

// erase forgets all keys and what waits for them.
func (p *Peer) erase() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.eraseLocked()
}

func (p *Peer) eraseLocked() {
	for _, s := range []*session{p.next, p.previous, p.current.Load()} {
		p.dropLocked(s)
	}
	p.next, p.previous = nil, nil
	p.current.Store(nil)
	p.forgetLocked()
	p.device.sender.purge(p)
}

// stop ends everything for good.
func (p *Peer) stop() {
	p.mu.Lock()
	p.gone = true
	p.mu.Unlock()
	p.device.sender.remove(p)
	p.timers.stop()
	p.erase()
}

// set sets an alarm.
func (p *Peer) set(a alarm, in time.Duration) { p.timers.set(a, p.device.now(), in, p.wake) }

// ring is called by the timer of the runtime.
func (p *Peer) ring() { p.timers.ring(p.device.now, p.handle, p.wake) }

// handle does what an alarm is for.
func (p *Peer) handle(a alarm) {
	switch a {
	case repeatHandshake:
		p.repeat()
	case passiveKeepalive:
		p.keepalive()
	case silence:
		p.initiate(false)
	case eraseKeys:
		p.erase()
	}
}

// repeat retransmits an initiation that got no response, or gives up (paper, section 6.4).
func (p *Peer) repeat() {
	p.mu.Lock()
	if p.attempts <= maxAttempts {
		p.attempts++
		p.mu.Unlock()
		p.initiate(true)
		return
	}
	p.mu.Unlock()
	p.device.sender.purge(p)
	p.timers.clear(passiveKeepalive)
	if !p.timers.isSet(eraseKeys) {
		p.set(eraseKeys, eraseAfter)
	}
}

// transmit sends handshake messages, past the queue, and counts them.
func (p *Peer) transmit(messages [][]byte, size int) {
	p.tx.Add(uint64(size))
	if err := p.device.bind.Send(messages, p.endpoint); err != nil {
		p.device.trouble("send to "+p.endpoint.DstToString(), err)
	}
}
