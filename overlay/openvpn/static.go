package openvpn

import (
	"sync"
	"sync/atomic"
	"time"
)

// newStaticCodecs builds the codecs for both directions of static key mode. The configuration must be validated and
// have its defaults.
func newStaticCodecs(s *Static, d Digest) (send, recv *cbcCodec, err error) {
	spec, _ := cipherSpecOf(s.Cipher) // Validate has refused unknown ciphers
	if s.Cipher == CipherBlowfishCBC {
		spec.keySize = s.BlowfishBits / 8
	}
	sendHalf, recvHalf := s.Key.directed(s.Direction)
	const encrypt, decrypt = true, false
	if send, err = newCBC(spec, d, sendHalf, encrypt); err != nil {
		return nil, nil, err
	}
	if recv, err = newCBC(spec, d, recvHalf, decrypt); err != nil {
		return nil, nil, err
	}
	send.longID, recv.longID = true, true // in static key mode, the start time follows each packet ID
	return send, recv, nil
}

// staticChannel is the channel of static key mode (--secret). This mode has no handshake: the first packet that passes
// the HMAC and the replay check authenticates the peer. The replay state is Endpoint.replay, which outlives the channel.
type staticChannel struct {
	link    *link
	options string                     // this side's options string, for replies to OCC requests
	target  atomic.Pointer[sendTarget] // never nil; the path is invalid while the peer's address is unknown

	mu   sync.Mutex
	recv *cbcCodec // guarded by mu, as is Endpoint.replay
	up   bool      // guarded by mu: the peer has authenticated
}

// newStaticChannel builds the channel of a link. The channel sends with a new start time, so that the peer does not take
// its packet IDs, which begin at 1 again, for replays.
func newStaticChannel(l *link) (*staticChannel, error) {
	cfg := &l.endpoint.cfg
	send, recv, err := newStaticCodecs(cfg.Static, cfg.Digest)
	if err != nil {
		return nil, err
	}
	if send.time, err = l.endpoint.clock.next(); err != nil {
		return nil, err
	}
	// This mode cannot renegotiate. When the packet IDs run out, they begin at 1 again under another start time.
	send.renew = func() (uint32, error) { return l.endpoint.clock.next() }
	spec, _ := cipherSpecOf(cfg.Static.Cipher) // Validate has refused unknown ciphers
	if spec.name == CipherBlowfishCBC {
		spec.keySize = cfg.Static.BlowfishBits / 8
	}
	c := &staticChannel{link: l, recv: recv}
	c.options = optionsString(optionFacts{
		transport: cfg.Transport, mtu: cfg.MTU, local: cfg.Address, remote: cfg.PeerAddress, ipv6: cfg.IPv6,
		framing: cfg.Framing, fragment: cfg.Fragment != 0, direction: cfg.Static.Direction, cipher: spec, digest: cfg.Digest,
	})
	c.target.Store(&sendTarget{to: l.peer(), key: &sendKey{sealer: send}})
	return c, nil
}

// receive implements channel. The sender of an authentic packet that is no replay becomes the peer.
func (c *staticChannel) receive(from path, p []byte) ([]byte, bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	o, err := c.recv.open(p)
	if err != nil {
		return nil, false, err
	}
	if !c.link.endpoint.replay.accept(o.time, o.id) {
		return nil, false, ReasonReplay
	}
	if target := c.target.Load(); !c.up || target.to != from {
		c.adoptPeer(from)
	}
	return o.payload, true, nil
}

// adoptPeer makes the sender of an authentic packet the peer, and reports the connection as up. The caller holds mu.
func (c *staticChannel) adoptPeer(from path) {
	target := c.target.Load()
	if target.to != from {
		c.link.transport.adopt(from)
		c.target.Store(&sendTarget{to: from, key: target.key})
	}
	c.up = true
	c.link.up.Store(true)
	c.link.endpoint.updateStatus(func(s *Status) { s.State, s.Peer = StateUp, from.addr })
	c.link.wakeTimers()
}

func (c *staticChannel) sendTarget() (*sendTarget, bool) {
	target := c.target.Load()
	return target, target.to.valid()
}

// allowOlderTime lets the next connection accept a peer whose clock was set back.
func (c *staticChannel) allowOlderTime() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.link.endpoint.replay.allowOlderTime()
}

// tick implements channel. Static key mode has no timers of its own.
func (c *staticChannel) tick(time.Time) time.Time { return time.Time{} }

// notifyExit sends the exit notification twice, because the peer does not acknowledge it. On this notification,
// OpenVPN 2.6 and later restart, and older versions exit. Static key mode does not reveal the peer's version.
func (c *staticChannel) notifyExit() {
	for range 2 {
		c.link.queueMessage(occMessage(occExit, ""))
	}
}

func (c *staticChannel) stop() {}
