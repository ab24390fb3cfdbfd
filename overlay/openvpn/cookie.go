package openvpn

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// cookieCheck limits handshakes from unverified addresses, in the way of TCP SYN cookies. Over UDP without tls-auth or
// tls-crypt, any host can send a hard reset from a spoofed address.
//
// Normally a reset starts a session at once. A channel is under load if its session table is full, or if resets arrive
// too fast. The channel then keeps no state for a reset, and answers with a cookie as its session ID. The session starts
// when the peer's next packet returns the cookie, which proves that the peer receives at its address.
type cookieCheck struct {
	secret         [32]byte         // the HMAC key for cookies and for the index into sources
	attempts       tokenBucket      // limits the sessions that unverified addresses start without a cookie
	cookies        tokenBucket      // limits all cookie replies while a tunnel is up, when there is less need to reply
	sources        [256]tokenBucket // limits each source, by a hash of its address, so that a flood drains only its bucket
	underLoadUntil time.Time        // until this time, packets of unknown sessions are checked for a cookie
}

// cookieLife is the shortest time for which a cookie is valid. The longest time is twice as long.
const cookieLife = 30 * time.Second

// cookieCost is the price of a cookie reply in tokens. An attempt costs a whole token, because a session retransmits its reply.
const cookieCost = 0.2

func newCookieCheck() *cookieCheck {
	check := new(cookieCheck)
	_, _ = rand.Read(check.secret[:]) // never fails
	return check
}

// tokenBucket gains attemptRate tokens a second, and holds at most attemptBurst tokens. The zero value is full.
type tokenBucket struct {
	used float64   // the tokens that were missing at the last call of take
	at   time.Time // the time of that call
}

// take removes cost tokens, and reports whether the bucket had enough.
func (b *tokenBucket) take(cost float64, now time.Time) bool {
	b.used = max(0, b.used-attemptRate*now.Sub(b.at).Seconds())
	b.at = now
	if b.used+cost > attemptBurst {
		return false
	}
	b.used += cost
	return true
}

// sum returns the HMAC of the printed parts under the secret.
func (c *cookieCheck) sum(parts ...any) []byte {
	mac := hmac.New(sha256.New, c.secret[:])
	fmt.Fprintln(mac, parts...)
	return mac.Sum(nil)
}

// cookie returns our session ID for a peer's address and session ID. The result changes every cookieLife.
func (c *cookieCheck) cookie(from path, theirs sessionID, at time.Time) sessionID {
	return sessionID(c.sum(from.addr, theirs, at.Truncate(cookieLife).Unix()))
}

// hasValidCookie reports whether a packet acknowledges a reset whose session ID was a cookie for the sender.
func (c *cookieCheck) hasValidCookie(from path, p *controlPacket, now time.Time) bool {
	issuedAt := func(at time.Time) bool {
		cookie := c.cookie(from, p.sid, at)
		return hmac.Equal(cookie[:], p.ackSID[:])
	}
	acksReset := p.keyID == 0 && slices.Contains(p.acks, 0) // a hard reset is message 0 of key 0
	return acksReset && (issuedAt(now) || issuedAt(now.Add(-cookieLife)))
}

// sourcePrefix returns the prefix that counts as one sender: the address in IPv4, and the /64 in IPv6, where one host
// has a whole /64.
func sourcePrefix(p path) netip.Prefix {
	a := p.addr.Addr().Unmap()
	return netip.PrefixFrom(a, min(a.BitLen(), 64)).Masked()
}

// takeFor removes cost tokens from the bucket of a sender, and reports whether the bucket had enough.
func (c *cookieCheck) takeFor(from path, cost float64, now time.Time) bool {
	// The hash includes the time, so that two senders share a bucket for only a few seconds.
	period := now.Truncate(attemptBurst * time.Second / attemptRate).Unix()
	index := c.sum(sourcePrefix(from), period)[0]
	return c.sources[index].take(cost, now)
}

// spoofable reports whether any host could have sent a first packet from this path: over UDP, without tls-auth or tls-crypt.
func (c *tlsChannel) spoofable(from path) bool { return from.conn == nil && !c.wrapped(c.wrap) }

// underLoad reports whether a packet of an unknown session may carry a cookie. The caller holds mu.
func (c *tlsChannel) underLoad(from path, now time.Time) bool {
	return c.spoofable(from) && now.Before(c.cookieCheck.underLoadUntil)
}

// acceptReset finds or starts the session for a hard reset with an unknown session ID. Under load it starts no session
// for a spoofable sender: it replies with a cookie, if the rate limits permit that, and returns ReasonLimit.
// The caller holds mu.
func (c *tlsChannel) acceptReset(from path, p *controlPacket, now time.Time) (*session, error) {
	// This side may have sent its own reset to that path. The packet then answers or crosses that reset.
	awaitsReset := func(s *session) bool {
		return !s.bound && s.path == from && (len(p.acks) == 0 || s.local == p.ackSID)
	}
	if at := slices.IndexFunc(c.sessions, awaitsReset); at >= 0 {
		c.sessions[at].bind(p.sid, now)
		return c.sessions[at], nil
	}
	if len(p.acks) > 0 {
		return nil, ReasonSession // the packet answers a session that has ended
	}
	check := c.cookieCheck
	switch {
	case !c.spoofable(from): // a cookie would prove nothing more, so only the sender's rate is limited
		if check.takeFor(from, 1, now) {
			return c.admit(from, p.sid, now), nil
		}
	case len(c.sessions) < maxSessions && check.attempts.take(1, now): // not under load
		return c.admit(from, p.sid, now), nil
	case check.takeFor(from, 1, now) && (c.active == nil || check.cookies.take(cookieCost, now)): // reply with a cookie
		check.underLoadUntil = now.Add(cookieLife)
		answer := controlPacket{op: c.resetOp(), sid: check.cookie(from, p.sid, now), acks: []uint32{0}, ackSID: p.sid}
		// A spoofable path has no wrapping, so the packet ID and the start time are unused, and are 0.
		c.outbox = append(c.outbox, outgoing{from, c.wrap.seal(answer.first(), answer.sid, 0, 0, answer.body())})
	}
	return nil, ReasonLimit
}

// verifyCookie starts a session for a packet that returns a valid cookie. The packet must be the acknowledgement of our
// reset, or the first message after the peer's reset. The caller holds mu.
func (c *tlsChannel) verifyCookie(from path, p *controlPacket, now time.Time) (*session, error) {
	check := c.cookieCheck
	// The peer's reset was message 0, so its next message has the ID 1. A pure acknowledgement has no ID, and p.id is 0.
	if p.id > 1 || !check.hasValidCookie(from, p, now) {
		return nil, ReasonSession
	}
	if !check.takeFor(from, 1, now) {
		return nil, ReasonLimit
	}
	return c.admitCookie(from, p, now), nil
}

// admitCookie starts the session of a packet with a valid cookie, in the state after the two resets. The caller holds mu.
func (c *tlsChannel) admitCookie(from path, p *controlPacket, now time.Time) *session {
	s := c.admit(from, p.sid, now)
	s.local = p.ackSID                     // the cookie
	s.negotiating.reliable.receive(0, nil) // the peer's reset, for which no state was kept
	return s
}

// admit starts a session with the peer's session ID. If there are too many sessions, admit first evicts an attempt:
// preferably one from the same source, else one whose TLS handshake has not begun, else the oldest. The caller holds mu.
func (c *tlsChannel) admit(from path, theirs sessionID, now time.Time) *session {
	sameSource := func(s *session) bool { return sourcePrefix(s.path) == sourcePrefix(from) }
	notStarted := func(s *session) bool { return !s.negotiating.started }
	anyAttempt := func(*session) bool { return true }
	for _, evictable := range []func(*session) bool{sameSource, notStarted, anyAttempt} {
		at := slices.IndexFunc(c.sessions, func(s *session) bool { return s != c.active && evictable(s) })
		if len(c.sessions) >= maxSessions && at >= 0 {
			c.sessions[at].negotiating.reason = errStartedOver
			c.dropLocked(c.sessions[at])
		}
	}
	s := c.startLocked(from, now)
	s.bind(theirs, now)
	return s
}
