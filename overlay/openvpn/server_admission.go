package openvpn

import (
	"slices"
	"sync"
	"time"
)

// admission validates the address of a client before the server keeps a session for the client. As in OpenVPN 2.6
// (do_pre_decrypt_check in mudp.c), this takes one round trip:
//
//  1. The client sends its reset. The server answers with its own reset, whose session ID is a cookie.
//  2. The client's next packet acknowledges that reset, and so returns the cookie. Only then does the session begin.
//
// Each step has its own rate limit for each address, in a token bucket.
type admission struct {
	cfg      *Config
	cryptV2  CryptV2Key
	wrapTime uint32 // the start time in the tls-auth and tls-crypt packets of this server

	mu      sync.Mutex
	cookies *cookieCheck // guarded by mu; limits the replies to each address
	// sessions limits the sessions of each validated address. Spoofed packets cannot use up its tokens.
	sessions *cookieCheck // guarded by mu
	// clientKeys has the tls-crypt-v2 keys of clients before OpenVPN 2.6, which send their key only in the first packet.
	// Only the holder of a valid key can add an entry, and a replayed packet adds none.
	clientKeys map[sessionID]StaticKey // guarded by mu
}

const (
	// sessionCost is the price of a reply or a session, in tokens. It gives one address 256 sessions at once and 32 a
	// second, because many clients may share a NAT.
	sessionCost = 1.0 / 32
	// maxHandshakes limits the sessions, and the TCP connections, that are not authenticated yet.
	maxHandshakes = 512
)

// validatedSession is a session whose client has returned the cookie.
type validatedSession struct {
	tls    *TLS // with the client's own key under tls-crypt-v2
	packet controlPacket
}

func newAdmission(cfg *Config, cryptV2 CryptV2Key) *admission {
	return &admission{
		cfg: cfg, cryptV2: cryptV2, wrapTime: uint32(cfg.Now().Unix()),
		cookies: newCookieCheck(), sessions: newCookieCheck(), clientKeys: make(map[sessionID]StaticKey),
	}
}

// check returns the reply to a reset, or the session of a packet with a valid cookie, or an error. p has a whole header.
func (a *admission) check(from path, p []byte, now time.Time) (reply []byte, _ *validatedSession, _ error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	t, p, err := a.protectionLocked(p)
	if err != nil {
		return nil, nil, err
	}
	wrap := newWrapping(t, a.cfg.Digest)
	u, err := wrap.open(p)
	if err != nil {
		return nil, nil, err
	}
	packet, err := parseControl(u.first, u.sid, u.body)
	if err != nil || packet.sid == (sessionID{}) {
		return nil, nil, ReasonMalformed
	}
	if packet.op == opControl || packet.op == opAck {
		// The packet must acknowledge only the reset, which is message 0. A late packet of an ended session acknowledges more.
		if !a.cookies.hasValidCookie(from, &packet, now) || slices.Max(packet.acks) > 0 {
			return nil, nil, ReasonSession
		}
		if !a.sessions.takeFor(from, sessionCost, now) {
			return nil, nil, ReasonLimit
		}
		delete(a.clientKeys, packet.sid)
		return nil, &validatedSession{t, packet}, nil
	}
	// The packet is a reset of the client. The reply carries the cookie.
	if !a.cookies.takeFor(from, sessionCost, now) {
		return nil, nil, ReasonLimit
	}
	reset := controlPacket{op: opResetServer, sid: a.cookies.cookie(from, packet.sid, now), acks: []uint32{0}, ackSID: packet.sid}
	// With tls-crypt-v2, the server needs the client's key again for the next packet. It asks the client to repeat the
	// key, and stores the key only for an older client, which cannot repeat it.
	if packet.op == opResetWKc && canResendWKc(u.id) {
		reset.payload = []byte(resendWKc)
	} else if packet.op == opResetWKc {
		a.rememberLocked(packet.sid, t.WrapKey)
	}
	const firstPacketID = 1 // the channel of the client continues after this ID; see newClient
	return wrap.seal(reset.first(), reset.sid, firstPacketID, a.wrapTime, reset.body()), nil, nil
}

// protectionLocked returns the settings that protect a packet, and the packet without a wrapped client key.
// With tls-crypt-v2, the settings are tls-crypt with the client's own key. Otherwise they are the configured settings.
func (a *admission) protectionLocked(p []byte) (_ *TLS, packet []byte, err error) {
	key, known := a.clientKeys[sessionID(p[1:controlHeader])]
	switch op := p[0] >> 3; {
	case p[0]&maxKeyID != 0 || op == opSoftReset: // a renegotiation needs an existing session
		return nil, nil, ReasonSession
	case op == opResetWKc || op == opControlWKc:
		if p, key, err = a.cryptV2.unwrap(p); err != nil {
			return nil, nil, err
		}
	case known: // the client has sent its tls-crypt-v2 key with its reset
	case !a.cryptV2.IsZero() && a.cfg.TLS.Wrap == WrapNone: // the server accepts only tls-crypt-v2
		return nil, nil, ReasonAuth
	default:
		return a.cfg.TLS, p, nil
	}
	t := *a.cfg.TLS
	t.Wrap = WrapCrypt
	t.WrapKey = key
	return &t, p, nil
}

// rememberLocked stores the tls-crypt-v2 key of a session. If the map is full, it evicts an arbitrary other entry.
func (a *admission) rememberLocked(sid sessionID, key StaticKey) {
	a.clientKeys[sid] = key
	for other := range a.clientKeys {
		if len(a.clientKeys) <= maxHandshakes {
			break
		}
		if other != sid {
			delete(a.clientKeys, other)
		}
	}
}
