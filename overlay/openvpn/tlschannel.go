package openvpn

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// tlsChannel is the channel of TLS mode. It holds a few sessions. The keys of the active session carry the data packets.
// The other sessions are attempts, which do not affect the active session until they have succeeded.
//
// A session has up to three keys: the primary key for sending, the old key, which still receives, and a key under
// negotiation. Each negotiation is a TLS connection in its own goroutine, over a reliable stream of control packets.
// That goroutine blocks in key.Read, and ends when the key is closed.
//
// Methods do not send while they hold mu. They put packets into the outbox, and unlockAndSend sends them.
type tlsChannel struct {
	link       *link
	cfg        *TLS
	wrap       wrapping // the configured protection of control packets
	negotiator negotiator
	options    string          // this side's options string
	ours       peerInfo        // the ciphers and formats that this side announces
	wrapTime   uint32          // the start time in packets under tls-auth or tls-crypt
	ctx        context.Context // ends with stop; only for handshakes
	cancel     context.CancelFunc
	wg         sync.WaitGroup // one per negotiation

	target atomic.Pointer[sendTarget] // nil while no key can send
	data   dataKeys

	mu          sync.Mutex
	sessions    []*session   // guarded by mu, oldest first
	active      *session     // guarded by mu, one of sessions
	retryAt     time.Time    // guarded by mu: when this side may start its next attempt
	failures    uint         // guarded by mu: attempts that failed in a row
	cookieCheck *cookieCheck // guarded by mu
	outbox      []outgoing   // guarded by mu: what to send after unlocking
	wrapID      uint32       // guarded by mu: the last packet id that was sent under wrap
	stopped     bool         // guarded by mu
}

// outgoing is a packet that waits to be sent.
type outgoing struct {
	to     path
	packet []byte
}

const (
	// maxSessions, attemptBurst and attemptRate bound unauthenticated handshakes: their number, and their token buckets.
	maxSessions  = 4
	attemptBurst = 8
	attemptRate  = 1 // per second
	// retryPause is the pause after a failed attempt before this side starts the next attempt. It doubles up to
	// maxRetryPause. The pause does not delay attempts of the peer.
	retryPause    = 2 * time.Second
	maxRetryPause = 16 * time.Second
	// controlLimit is the size of the largest control packet that is sent, as in OpenVPN 2.6.
	controlLimit = 1250
	// renegPacketID is the packet id at which a key is replaced.
	renegPacketID = 0xff000000
	// smallBlockLimit is how many bytes may pass under one key of a cipher with 64 bit blocks, as in OpenVPN.
	smallBlockLimit = 64 << 20
	// oldKeyLife is how long an old key is good for receiving (tran-window).
	oldKeyLife = time.Hour
	// switchAfter is how long this side keeps sending with the old key after a renegotiation, unless the peer uses the
	// new key earlier. OpenVPN may need a second to install the new key.
	switchAfter = 2 * time.Second
)

// newTLSChannel returns a channel without sessions. With a nil cookieCheck, the peer cannot start a session.
func newTLSChannel(l *link, n negotiator, cookies *cookieCheck, wrapTime uint32) *tlsChannel {
	cfg := &l.endpoint.cfg
	t := cfg.TLS
	c := &tlsChannel{
		link: l, cfg: t, wrap: newWrapping(t, cfg.Digest), negotiator: n, wrapTime: wrapTime,
		ours: peerInfo{ciphers: t.Ciphers, proto: t.proto()}, cookieCheck: cookies,
	}
	if t.silent { // this side announces nothing: it is a Server, or a test imitates an older peer
		c.ours = peerInfo{}
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	spec, known := cipherSpecOf(t.Fallback)
	if !known {
		spec, _ = cipherSpecOf(CipherBlowfishCBC) // OpenVPN announces this cipher if none is configured
	}
	facts := optionFacts{
		transport: cfg.Transport, mtu: cfg.MTU, local: cfg.Address, remote: cfg.PeerAddress, ipv6: cfg.IPv6,
		framing: cfg.Framing, fragment: cfg.Fragment != 0, cipher: spec, digest: cfg.Digest,
		tls: true, tlsAuth: t.Wrap == WrapAuth, role: t.Role,
	}
	if t.Wrap == WrapAuth {
		facts.direction = t.WrapDirection
	}
	c.options = optionsString(facts)
	return c
}

func (c *tlsChannel) sendTarget() (*sendTarget, bool) {
	target := c.target.Load()
	return target, target != nil
}

func (c *tlsChannel) receive(from path, p []byte) ([]byte, bool, error) {
	switch op := p[0] >> 3; op {
	case opDataV1, opDataV2:
		return c.receiveData(from, p, op)
	case opSoftReset, opControl, opAck, opResetClient, opResetServer:
		heard, err := c.receiveControl(from, p)
		return nil, heard, err
	}
	return nil, false, ReasonOpcode
}

// receiveControl handles a control packet and sends the replies. It reports whether the packet proves that the peer is alive.
func (c *tlsChannel) receiveControl(from path, p []byte) (bool, error) {
	now := time.Now()
	c.mu.Lock()
	heard, err := c.handleControlLocked(from, p, now)
	c.pumpLocked(now)
	c.unlockAndSend()
	c.link.wakeTimers()
	return heard, err
}

// unlockAndSend sends what was put into the outbox, after unlocking.
func (c *tlsChannel) unlockAndSend() {
	outbox := c.outbox
	c.outbox = nil
	c.mu.Unlock()
	for _, m := range outbox {
		n, err := c.link.transport.send(m.to, [][]byte{m.packet}, false)
		if err != nil {
			c.link.endpoint.count.dropped[ReasonSend].Add(1)
			continue
		}
		c.link.endpoint.count.sentPackets.Add(uint64(n))
		c.link.endpoint.count.sentBytes.Add(uint64(len(m.packet)))
	}
}

// handleControlLocked checks and unwraps one control packet, finds or starts its session, and passes the packet to that
// session. heard is true if the packet advances the active session, or any session while none is active.
func (c *tlsChannel) handleControlLocked(from path, p []byte, now time.Time) (heard bool, err error) {
	if len(p) < controlHeader {
		return false, ReasonShort
	}
	op, keyID, sid := p[0]>>3, p[0]&maxKeyID, sessionID(p[1:controlHeader])
	if sid == (sessionID{}) {
		return false, ReasonMalformed
	}
	reset := op == opResetClient || op == opResetServer
	if reset && keyID != 0 {
		return false, ReasonMalformed
	}
	if reset && op == c.resetOp() { // the peer has the same TLS role as this side
		return false, ReasonRole
	}
	s := c.find(sid)
	if s == nil {
		// Only a reset, or under load a packet that may return a cookie, can start a session.
		mayStart := c.cookieCheck != nil && (reset || c.underLoad(from, now))
		if !mayStart {
			return false, ReasonSession
		}
	}
	// If both sides have agreed on dynamic tls-crypt, renegotiations have their own wrapping and their own replay window.
	wrap := c.wrap
	if s != nil && keyID > 0 && s.dynWrap != nil {
		wrap = s.dynWrap
	}
	u, err := wrap.open(p)
	if err != nil {
		return false, err
	}
	packet, err := parseControl(u.first, u.sid, u.body)
	if err != nil {
		return false, err
	}
	if s == nil {
		admit := c.acceptReset
		if !reset {
			admit = c.verifyCookie
		}
		if s, err = admit(from, &packet, now); err != nil {
			return false, err
		}
	}
	window := &s.seen
	if wrap == s.dynWrap && s.dynWrap != nil {
		window = &s.dynSeen
	}
	// Only a wrapping adds a packet ID, so unprotected packets have no replay check.
	if u.id != 0 || c.wrapped(wrap) {
		if !window.accept(u.time, u.id) {
			return false, ReasonReplay
		}
	}
	// A control packet moves its session to a new address only if the packet is authentic and the peer may roam.
	if from != s.path {
		if !c.wrapped(wrap) || c.link.fixedPeer.IsValid() {
			return false, ReasonAddress
		}
		s.path = from // the packet is authentic
	}
	progress, err := s.handle(c, &packet, now)
	return progress && (s == c.active || c.active == nil), err
}

// wrapped reports whether w authenticates packets, as tls-auth and tls-crypt do.
func (c *tlsChannel) wrapped(w wrapping) bool { return w.overhead() > 0 }

// find returns the session with the peer's session id, or nil. The caller holds mu.
func (c *tlsChannel) find(remote sessionID) *session {
	at := slices.IndexFunc(c.sessions, func(s *session) bool { return s.bound && s.remote == remote })
	if at < 0 {
		return nil
	}
	return c.sessions[at]
}

// startLocked begins a session with our hard reset.
func (c *tlsChannel) startLocked(to path, now time.Time) *session {
	s := &session{local: newSessionID(), path: to}
	s.negotiating = s.newKey(c, 0, now)
	s.negotiating.reliable.push(c.resetOp(), nil, now)
	c.sessions = append(c.sessions, s)
	return s
}

// resetOp returns the opcode of this side's hard reset.
func (c *tlsChannel) resetOp() uint8 {
	if c.cfg.Role == TLSServer {
		return opResetServer
	}
	return opResetClient
}

// dropLocked ends a session and its negotiations.
func (c *tlsChannel) dropLocked(s *session) {
	for _, k := range s.keys() {
		k.closeLocked()
	}
	c.sessions = slices.DeleteFunc(c.sessions, func(o *session) bool { return o == s })
	if c.active == s {
		c.active = nil
	}
}

// pumpLocked puts all control packets that are due into the outbox. It also starts the TLS handshake of a key, once the
// peer has acknowledged our reset and the peer's reset (message 0) has arrived.
func (c *tlsChannel) pumpLocked(now time.Time) {
	for _, s := range c.sessions {
		for _, k := range s.keys() {
			waiting := k == s.negotiating && !k.started
			resetsExchanged := s.bound && k.reliable.idle() && k.reliable.expect > 0
			if waiting && resetsExchanged && !c.stopped {
				k.started = true
				c.wg.Go(func() { c.negotiate(s, k) }) // ends when k is closed
			}
			k.pumpLocked(c, s, now)
		}
	}
}

// tick implements channel. It runs the timers of the sessions, and retransmits control packets. If the peer's address is
// known, and there is neither an active session nor an attempt to that address, tick starts an attempt.
func (c *tlsChannel) tick(now time.Time) time.Time {
	c.mu.Lock()
	if c.stopped {
		c.mu.Unlock()
		return time.Time{}
	}
	var next time.Time
	for _, s := range slices.Clone(c.sessions) {
		next = earlier(next, s.tickLocked(c, now))
	}
	to := c.link.peer()
	hasSession := c.active != nil || slices.ContainsFunc(c.sessions, func(s *session) bool { return s.path == to })
	if to.valid() && !hasSession {
		if !now.Before(c.retryAt) {
			c.startLocked(to, now)
		} else {
			next = earlier(next, c.retryAt)
		}
	}
	c.pumpLocked(now)
	for _, s := range c.sessions {
		for _, k := range s.keys() {
			next = earlier(next, k.reliable.nextDue())
			if k == s.negotiating {
				next = earlier(next, k.deadline)
			}
		}
	}
	c.unlockAndSend()
	return next
}

// abandonLocked ends an attempt that failed and sets when to try again.
func (c *tlsChannel) abandonLocked(s *session, now time.Time) {
	c.dropLocked(s)
	c.retryAt = now.Add(min(retryPause<<min(c.failures, 8), maxRetryPause)) // the inner min keeps the shift from overflowing
	c.failures++
}

// failed ends and reports a negotiation that did not succeed. After a failed renegotiation the session stays active and
// tries again later. Any other session is dropped.
func (c *tlsChannel) failed(s *session, k *key, err error) {
	c.mu.Lock()
	closedOnPurpose := k.closed && k.reason == nil
	if c.stopped || closedOnPurpose {
		c.mu.Unlock()
		return
	}
	if k.reason != nil {
		err = k.reason
	}
	now := time.Now()
	c.pumpLocked(now) // sends the TLS alert, which is not retransmitted
	k.closeLocked()
	switch {
	case s.negotiating != k: // the session is not negotiating this key
	case s == c.active:
		s.negotiating = nil
		s.renegAt = now.Add(renegRetry)
	default:
		c.abandonLocked(s, now)
	}
	peer := s.path
	c.unlockAndSend()
	reason := attemptReason(err)
	c.link.endpoint.countDrop(reason, peer)
	c.link.endpoint.log.Debug("negotiation ended", "peer", peer.addr, "reason", reason.String(), "err", err)
	c.link.endpoint.updateStatus(func(st *Status) { st.LastError = "negotiation: " + err.Error() })
	c.negotiator.negotiated(err)
	c.link.wakeTimers()
}

// notifyExit sends EXIT over the control channel, if both sides have agreed on that. Any other peer is older than
// OpenVPN 2.6, and gets no notification: the OCC message of static key mode would make its process exit
// (process_received_occ_msg in occ.c of 2.5).
func (c *tlsChannel) notifyExit() {
	c.mu.Lock()
	c.cookieCheck = nil // the peer calls again within exitTimeout, and would wait a minute for a handshake that this side abandons
	s := c.active
	if s == nil {
		c.mu.Unlock()
		return
	}
	k := s.primary
	understandsExit := s.agreed.exit
	c.mu.Unlock()
	if understandsExit {
		_ = k.sendText("EXIT", exitTimeout) // otherwise the peer times out
	}
}

func (c *tlsChannel) stop() {
	c.cancel()
	c.mu.Lock()
	c.stopped = true
	for _, s := range slices.Clone(c.sessions) {
		c.dropLocked(s)
	}
	c.target.Store(nil)
	c.data.set(nil)
	c.mu.Unlock()
	c.wg.Wait()
}
