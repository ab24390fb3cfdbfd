package openvpn

import (
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"sync"
	"time"
)

// session is the state that two peers share from their hard resets on. The lock of the channel guards all fields.
//
// A session replaces its key periodically, without a gap in the traffic. Each key passes through three fields:
//
//	negotiating ─▶ primary ─▶ old
//
// A soft reset of either side starts the next key. When the TLS handshake and the key messages are done, that key
// becomes primary, and the previous key becomes old. Both keys receive. This side keeps sending with the old key until
// the peer uses the new key, or until switchAt has passed and the peer can receive under the new key.
type session struct {
	local  sessionID
	remote sessionID
	bound  bool // the peer has sent its session id, so remote is valid
	path   path

	seen    replayWindow // for control packets under the configured wrapping
	dynWrap wrapping     // dynamic tls-crypt, whose key comes from key 0 and protects all later keys; nil if not agreed
	dynID   uint32       // the last packet id that was sent under dynWrap
	dynSeen replayWindow // for control packets under dynWrap

	agreed      agreement
	peerID      uint32
	primary     *key      // the newest negotiated key; it sends, or will send after switchAt
	old         *key      // the key before primary; it still receives
	negotiating *key      // the key under negotiation, or nil
	renegAt     time.Time // when this side starts the next renegotiation; zero means never
	switchAt    time.Time // when primary replaces old for sending; zero means that primary sends already
}

// renegRetry is the pause after a failed renegotiation.
const renegRetry = 10 * time.Second

// key is one key negotiation and the data key that results from it. A key is also the net.Conn over which its TLS
// connection runs: Write and Read use the streams out and in, which the reliability layer carries in control packets.
// The lock of the channel guards the fields that change.
type key struct {
	channel  *tlsChannel
	id       uint8
	reliable reliable
	deadline time.Time // when the negotiation times out
	started  bool      // the goroutine of tlsChannel.negotiate was started
	conn     *tls.Conn // set together with data

	cond       sync.Cond // on the lock of the channel; signals new input, acknowledgements and closing
	in         []byte    // the bytes from the peer that TLS has not read yet
	out        []byte    // the bytes for the peer that are not in messages yet
	closed     bool
	reason     error // why the key was closed; nil if the closing is no failure to report
	processing bool  // TLS has read bytes that it may not have acted on yet

	data        *dataKey // nil until the key messages are exchanged
	activatedAt time.Time
}

// maxStream bounds the stream that waits for TLS. A whole handshake with a chain
// of large certificates has less.
const maxStream = 64 << 10

// bind records the peer's session id from its first packet. Our reset is sent again at once, and can then acknowledge that packet.
func (s *session) bind(remote sessionID, now time.Time) {
	s.remote, s.bound = remote, true
	s.negotiating.reliable.repeatNow(now)
}

// keys returns the negotiating, the primary and the old key, without the keys that are nil.
func (s *session) keys() []*key {
	return slices.DeleteFunc([]*key{s.negotiating, s.primary, s.old}, func(k *key) bool { return k == nil })
}

func (s *session) newKey(c *tlsChannel, id uint8, now time.Time) *key {
	k := &key{channel: c, id: id, deadline: now.Add(c.cfg.HandshakeTimeout)}
	k.cond.L = &c.mu
	return k
}

// nextKeyID returns the key id of the next renegotiation. The ids cycle from 1 to maxKeyID, because only the first key has 0.
func (s *session) nextKeyID() uint8 { return s.primary.id%maxKeyID + 1 }

// handle processes a control packet of this session: it applies the acknowledgements, and adds the payload to the stream
// of the packet's key. progress reports whether the packet had a new acknowledgement or a new message.
func (s *session) handle(c *tlsChannel, p *controlPacket, now time.Time) (progress bool, err error) {
	if len(p.acks) > 0 && p.ackSID != s.local {
		return false, ReasonSession
	}
	// A soft reset for the next key id means that the peer starts a renegotiation. This side answers with its own soft reset.
	canRenegotiate := s.negotiating == nil && s.primary != nil
	if p.op == opSoftReset && canRenegotiate && p.keyID == s.nextKeyID() && p.id == 0 {
		s.renegotiate(c, now)
	}
	at := slices.IndexFunc(s.keys(), func(k *key) bool { return k.id == p.keyID })
	if at < 0 {
		return false, ReasonNoKey
	}
	k := s.keys()[at]
	for _, id := range p.acks {
		if k.reliable.acked(id, now) {
			progress = true
		}
	}
	if progress {
		k.cond.Broadcast()
	}
	// A reset always has message id 0. OpenVPN 2.6.14 as tcp-server sometimes sends a second reset with id 1, and then
	// gives the same id to its first TLS bytes (measured). Accepting that reset would discard those bytes as a duplicate.
	misnumberedReset := p.op != opControl && p.id != 0
	if p.op == opAck || misnumberedReset {
		return progress, nil
	}
	if len(k.in)+len(p.payload) > maxStream {
		return progress, ReasonLimit // the message is not acknowledged, so the peer retransmits it
	}
	ready, isNew, ok := k.reliable.receive(p.id, p.payload)
	if !ok {
		return progress, ReasonMalformed
	}
	for _, payload := range ready {
		k.in = append(k.in, payload...)
	}
	k.cond.Broadcast()
	return progress || isNew, nil
}

// renegotiate starts the negotiation of the next key with our soft reset. OpenVPN then forgets the key before the current
// key, so a pending switch to the current key happens first.
func (s *session) renegotiate(c *tlsChannel, now time.Time) {
	if !s.switchAt.IsZero() {
		s.switchLocked(c)
	}
	s.negotiating = s.newKey(c, s.nextKeyID(), now)
	s.negotiating.reliable.push(opSoftReset, nil, now)
}

// tickLocked runs the timers of the session: the handshake timeout, the expiry of the old key, the switch to the primary
// key, and renegotiation. It returns the time of the next call, or the zero time if the session is not active.
func (s *session) tickLocked(c *tlsChannel, now time.Time) time.Time {
	if k := s.negotiating; k != nil && !now.Before(k.deadline) {
		c.expireLocked(s, k, now)
	}
	if s != c.active {
		return time.Time{}
	}
	if s.old != nil && now.Sub(s.primary.activatedAt) > oldKeyLife {
		s.retireOld(c)
	}
	switchDue := !s.switchAt.IsZero() && !now.Before(s.switchAt)
	if switchDue && s.primary.settled() {
		s.switchLocked(c)
	}
	renegDue := !s.renegAt.IsZero() && !now.Before(s.renegAt)
	if s.negotiating == nil && (renegDue || s.primary.data.exhausted()) {
		s.renegotiate(c, now)
	}
	next := now.Add(s.primary.data.checkInterval())
	// An overdue switch needs no timer. It waits for the peer, whose next control packet wakes the timers.
	if now.Before(s.switchAt) {
		next = earlier(next, s.switchAt)
	}
	if s.negotiating == nil {
		next = earlier(next, s.renegAt)
	}
	return next
}

// expireLocked ends a negotiation that took too long.
func (c *tlsChannel) expireLocked(s *session, k *key, now time.Time) {
	k.reason = errHandshakeTimeout
	started := k.started
	k.closeLocked()
	if started {
		return // the goroutine of the negotiation reports the failure
	}
	if s == c.active {
		s.negotiating = nil
		s.renegAt = now.Add(renegRetry)
	} else {
		c.abandonLocked(s, now)
	}
	c.link.endpoint.count.dropped[ReasonTLS].Add(1)
	c.negotiator.negotiated(errHandshakeTimeout)
}

var errHandshakeTimeout = errors.New("the peer did not finish in time")

// switchLocked begins to send with the newest key.
func (s *session) switchLocked(c *tlsChannel) {
	s.switchAt = time.Time{}
	c.target.Store(&sendTarget{to: s.path, key: &s.primary.data.send, keyID: s.primary.id})
}

// retireOld forgets the key before the current one.
func (s *session) retireOld(c *tlsChannel) {
	s.old.closeLocked()
	s.old = nil
	c.publishLocked(s)
}

// publishLocked makes the data keys of the session available to receiveData.
func (c *tlsChannel) publishLocked(s *session) {
	var keys [maxKeyID + 1]*dataKey
	for _, k := range s.keys() {
		if k.data != nil {
			keys[k.id] = k.data
		}
	}
	c.data.set(&keys)
}

// wrapFor returns the wrapping of a key id, and uses up the next packet id of that wrapping.
func (s *session) wrapFor(c *tlsChannel, keyID uint8) (wrapping, uint32) {
	if keyID > 0 && s.dynWrap != nil {
		s.dynID++
		return s.dynWrap, s.dynID
	}
	c.wrapID++
	return c.wrap, c.wrapID
}

// emit puts one control packet into the outbox.
func (k *key) emit(c *tlsChannel, s *session, p controlPacket) {
	p.keyID, p.sid = k.id, s.local
	if len(p.acks) > 0 {
		p.ackSID = s.remote
	}
	w, id := s.wrapFor(c, k.id)
	c.outbox = append(c.outbox, outgoing{s.path, w.seal(p.first(), p.sid, id, c.wrapTime, p.body())})
}

// pumpLocked cuts the outgoing stream into messages, and puts the due messages and acknowledgements into the outbox.
func (k *key) pumpLocked(c *tlsChannel, s *session, now time.Time) {
	w := c.wrap
	if k.id > 0 && s.dynWrap != nil {
		w = s.dynWrap
	}
	// The last four terms are the fields of the body: the count, the acknowledgements, their session id and the message id.
	limit := controlLimit - controlHeader - w.overhead() - 1 - 4*acksPerMessage - len(s.remote) - 4
	for len(k.out) > 0 && k.reliable.hasRoom() {
		n := min(limit, len(k.out))
		k.reliable.push(opControl, slices.Clone(k.out[:n]), now)
		k.out = k.out[n:]
	}
	for _, m := range k.reliable.takeDue(now) {
		p := controlPacket{op: m.op, id: m.id, payload: m.payload}
		if s.bound && k.caughtUp() {
			p.acks = k.reliable.takeAcks(acksPerMessage)
		}
		k.emit(c, s, p)
	}
	for s.bound && k.caughtUp() && len(k.reliable.unacked) > 0 {
		k.emit(c, s, controlPacket{op: opAck, acks: k.reliable.takeAcks(maxAcks)})
	}
}

// caughtUp reports whether TLS has acted on all bytes from the peer. Only then may this side acknowledge them.
// OpenVPN sends under the new key as soon as its last message is acknowledged, so that key must be installed by then.
func (k *key) caughtUp() bool { return len(k.in) == 0 && !k.processing }

// settled reports whether the peer can receive under this key, so that this side may send with it. That needs two things.
// The peer has acknowledged all our messages. And this side has no acknowledgement left to send, because a peer that
// is the TLS server accepts data only after the acknowledgement of its last message.
func (k *key) settled() bool { return k.reliable.idle() && len(k.reliable.unacked) == 0 }

func (k *key) closeLocked() {
	k.closed = true
	k.cond.Broadcast()
}

// wake wakes the goroutines that wait on the key, so that awaitAcks notices its timeout.
func (k *key) wake() {
	k.channel.mu.Lock()
	defer k.channel.mu.Unlock()
	k.cond.Broadcast()
}

// sendText sends a control text, and waits until the peer has acknowledged the text.
func (k *key) sendText(text string, timeout time.Duration) error {
	if _, err := k.conn.Write([]byte(text + "\x00")); err != nil {
		return err
	}
	return k.awaitAcks(timeout)
}

// awaitAcks waits until the peer has acknowledged the whole stream.
func (k *key) awaitAcks(timeout time.Duration) error {
	until := time.Now().Add(timeout)
	deadline := time.AfterFunc(timeout, k.wake)
	defer deadline.Stop()
	k.channel.mu.Lock()
	defer k.channel.mu.Unlock()
	for !k.reliable.idle() {
		if k.closed || !time.Now().Before(until) {
			return errHandshakeTimeout
		}
		k.cond.Wait()
	}
	return nil
}

// Read gives the TLS library the bytes from the peer. A Read that finds no bytes shows that TLS has acted on the earlier
// bytes, so Read sends the withheld acknowledgements before it blocks.
func (k *key) Read(b []byte) (int, error) {
	k.channel.mu.Lock()
	defer k.channel.mu.Unlock()
	for len(k.in) == 0 && !k.closed {
		if k.processing {
			k.processing = false
			k.channel.pumpLocked(time.Now())
			k.channel.unlockAndSend()
			k.channel.link.wakeTimers()
			k.channel.mu.Lock()
			continue
		}
		k.cond.Wait()
	}
	if k.closed {
		return 0, net.ErrClosed
	}
	n := copy(b, k.in)
	k.in = k.in[n:]
	k.processing = true
	return n, nil
}

// Write queues the bytes of the TLS library for the peer, and sends as many as the send window permits. It does not block.
func (k *key) Write(b []byte) (int, error) {
	k.channel.mu.Lock()
	if k.closed {
		k.channel.mu.Unlock()
		return 0, net.ErrClosed
	}
	k.out = append(k.out, b...)
	// A write is the answer of TLS to what it has read. If no input is left, TLS has therefore acted on all input.
	k.processing = k.processing && len(k.in) > 0
	k.channel.pumpLocked(time.Now())
	k.channel.unlockAndSend()
	k.channel.link.wakeTimers()
	return len(b), nil
}

// Close ends the stream.
func (k *key) Close() error {
	k.channel.mu.Lock()
	defer k.channel.mu.Unlock()
	k.closeLocked()
	return nil
}

// The rest of net.Conn, of which the TLS library needs nothing.

func (k *key) LocalAddr() net.Addr              { return streamAddr{} }
func (k *key) RemoteAddr() net.Addr             { return streamAddr{} }
func (k *key) SetDeadline(time.Time) error      { return nil }
func (k *key) SetReadDeadline(time.Time) error  { return nil }
func (k *key) SetWriteDeadline(time.Time) error { return nil }

// streamAddr is the address of a stream of control packets.
type streamAddr struct{}

func (streamAddr) Network() string { return "openvpn" }
func (streamAddr) String() string  { return "control channel" }
