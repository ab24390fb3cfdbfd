package link

import (
	"encoding/binary"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/replay"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A gossip datagram is encrypted with ChaCha20-Poly1305, and its counter is the nonce:
//
//	| type | version | mesh tag[8] | key ID[8] | counter[8] | ciphertext | authentication tag[16] |
//
// A gateway forgets its counters when it restarts. The gossip keys therefore depend on the boot IDs of both gateways:
// after a restart of either gateway, no nonce repeats under one key, and old datagrams cannot be replayed.

const (
	counterLen = 8
	counterAt  = headerLen + keyIDLen
	gossipAt   = counterAt + counterLen

	// bootOverlap is how long gossip with a peer's previous boot ID is still accepted: as long as a
	// probe may be in flight.
	bootOverlap = 5 * time.Second

	// bootMemory is for how many boots of a peer the Port keeps keys and replay windows. If one of those boot IDs becomes
	// current again, its replay window still exists, so its old datagrams cannot be replayed.
	bootMemory = 4
)

// session has the keys and the replay state for gossip with one boot of a peer, under one pair key.
type session struct {
	boot trust.BootID
	pair *pairKeys
	keys *gossipKeys

	mu          sync.Mutex // guards all below
	seenThrough uint64     // all counters up to this value were seen
	// window is the replay window, 8,128 datagrams wide (the protocol asks for 2,048 at least). It is nil until a datagram
	// arrives out of order, which never happens for most peers of a large mesh.
	window *replay.Filter
}

// acceptCounter records a counter as seen, and reports whether the counter is new. Call it for authenticated datagrams only.
func (s *session) acceptCounter(counter uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case counter <= s.seenThrough:
		return false
	case s.window != nil: // the window decides
	case counter == s.seenThrough+1:
		s.seenThrough++
		return true
	default: // the first gap in the counters
		s.window = new(replay.Filter)
	}
	return s.window.ValidateCounter(counter, math.MaxUint64)
}

// peerBoot has the sessions with one boot of a peer: one session for each pair key.
type peerBoot struct {
	boot      trust.BootID
	sessions  []*session
	until     time.Time // when gossip of this boot stops being accepted; zero for the current boot
	avoidsAES bool      // see Port.avoidAES; guarded by Port.mu
}

// SetBoot sets the current boot ID of a peer, which enables gossip in both directions. The caller has learnt the ID from
// an authenticated reply or introduction. Gossip of the previous boot is accepted for five more seconds. The zero boot ID
// ends gossip. Errors: ErrUnknownPeer, failed key derivation. Safe for concurrent use.
func (p *Port) SetBoot(peer trust.GatewayID, boot trust.BootID) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[peer]
	if pe == nil {
		return ErrUnknownPeer
	}
	if current := pe.currentBootLocked(); current != nil && current.boot == boot {
		return nil
	}
	defer p.updateCipherLocked(pe) // also after an error, which has ended the previous boot
	if err := pe.setBootLocked(p.own.Boot, boot); err != nil {
		return err
	}
	p.indexLocked(pe)
	return nil
}

// currentBootLocked returns the peer's current boot, or nil if SetBoot has not named one or has ended gossip.
func (pe *peer) currentBootLocked() *peerBoot {
	if len(pe.boots) == 0 || !pe.boots[0].until.IsZero() {
		return nil
	}
	return pe.boots[0]
}

// setBootLocked lets the peer's current boot expire, and makes boot the current boot unless boot is zero. A boot that is
// still remembered keeps its sessions. own is the boot ID of this gateway.
func (pe *peer) setBootLocked(own, boot trust.BootID) error {
	if current := pe.currentBootLocked(); current != nil {
		current.until = time.Now().Add(bootOverlap)
	}
	if (boot == trust.BootID{}) {
		return nil
	}
	// Move the boot to the front of pe.boots, or create it there.
	var st *peerBoot
	for i, s := range pe.boots {
		if s.boot == boot {
			st = s
			pe.boots = append(pe.boots[:i], pe.boots[i+1:]...)
			break
		}
	}
	if st == nil {
		st = &peerBoot{boot: boot}
	}
	st.until = time.Time{}
	if err := st.derive(own, pe.keys); err != nil {
		return fmt.Errorf("gossip keys: %w", err)
	}
	pe.boots = append([]*peerBoot{st}, pe.boots...)
	pe.boots = pe.boots[:min(len(pe.boots), bootMemory)]
	return nil
}

// sessionFor returns the session under a pair key, or nil.
func (st *peerBoot) sessionFor(k *pairKeys) *session {
	for _, s := range st.sessions {
		if s.pair == k {
			return s
		}
	}
	return nil
}

// derive makes the sessions match keys: it derives the missing sessions, and forgets the sessions of other keys.
func (st *peerBoot) derive(own trust.BootID, keys []*pairKeys) error {
	sessions := make([]*session, len(keys))
	for i, k := range keys {
		s := st.sessionFor(k)
		if s == nil {
			g, err := k.gossip(own, st.boot)
			if err != nil {
				return err
			}
			s = &session{boot: st.boot, pair: k, keys: g}
		}
		sessions[i] = s
	}
	st.sessions = sessions
	return nil
}

// gossipCounter counts the gossip datagrams to one peer, and is their nonce. It outlives changes of keys, boots and the
// removal of the peer, so that no nonce is used twice under one key.
type gossipCounter struct{ atomic.Uint64 }

// SendGossip encrypts b and sends it over the path of peer. b is at most MaxGossip bytes long and may
// be used again afterwards. Errors: ErrUnknownPeer, ErrNoPath, ErrNoBoot, ErrOversize, net.ErrClosed,
// what the socket reports. Safe for concurrent use.
func (p *Port) SendGossip(peer trust.GatewayID, b []byte) error {
	if len(b) > MaxGossip {
		p.counters.oversize.Add(1)
		return ErrOversize
	}
	pe, s, err := p.gossipSession(peer)
	if err != nil {
		return err
	}
	to := pe.endpoint.path.Load()
	if to == nil {
		p.counters.noPath.Add(1)
		return ErrNoPath
	}
	pk := packets.Get().(*packet)
	defer packets.Put(pk)
	d := pk.data[:gossipAt+len(b)+sealOverhead]
	clear(d[:gossipAt])
	writeHeader(d, typeGossip)
	copy(d[headerLen:], s.keys.sendID[:])
	counter := pe.counter.Add(1)
	binary.BigEndian.PutUint64(d[counterAt:], counter)
	nonce := gossipNonce(counter)
	s.keys.send.Seal(d[gossipAt:gossipAt], nonce[:], b, associatedData(d[:gossipAt]))
	p.tags.put(d)
	const measuring = false // only probes measure latency
	if p.takenByHolder(peer, measuring, d, to.endpoint, &p.counters.gossipSent) {
		return nil
	}
	return p.write(pk, d, to.endpoint, &p.counters.gossipSent)
}

// gossipSession returns a peer and the session that encrypts datagrams to that peer.
func (p *Port) gossipSession(id trust.GatewayID) (*peer, *session, error) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	pe := p.peers[id]
	if pe == nil {
		return nil, nil, ErrUnknownPeer
	}
	current := pe.currentBootLocked()
	if current == nil {
		return nil, nil, ErrNoBoot
	}
	s := current.sessionFor(pe.sendKeys())
	if s == nil { // the key was dropped a moment ago
		s = current.sessionFor(pe.keys[0])
	}
	return pe, s, nil
}

// receiveGossip decrypts a gossip datagram, checks for a replay, and calls the handler. The caller has verified the mesh tag.
func (p *Port) receiveGossip(b []byte) {
	if len(b) < gossipAt+sealOverhead {
		p.counters.short.Add(1)
		return
	}
	owner, ok := p.lookup(keyID(b[headerLen:counterAt]))
	if !ok || !owner.hasLiveSession() {
		p.counters.unknownKey.Add(1)
		return
	}
	s := owner.session
	counter := binary.BigEndian.Uint64(b[counterAt:])
	nonce := gossipNonce(counter)
	plain, err := s.keys.receive.Open(b[gossipAt:gossipAt], nonce[:], b[gossipAt:], associatedData(b[:gossipAt]))
	if err != nil {
		p.counters.seal.Add(1)
		return
	}
	if !s.acceptCounter(counter) {
		p.counters.replay.Add(1)
		return
	}
	h := p.handler.Load()
	if h == nil {
		p.counters.noHandler.Add(1)
		return
	}
	p.counters.gossip.Add(1)
	(*h).Gossip(owner.peer.id, s.boot, plain)
}

// gossipNonce is four zero bytes and the counter.
func gossipNonce(counter uint64) (n [12]byte) {
	binary.BigEndian.PutUint64(n[4:], counter)
	return n
}
