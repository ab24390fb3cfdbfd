// Package wgmodel is WireGuard without its cryptography, for simulations of many gateways:
// a [Model] is a driver for wgdev.OpenDriver, and a [TUN] is the in-memory interface behind it.
// Only tests and the simulator import this package.
//
// The model sends WireGuard's messages with their real sizes at their real times, and the
// session tests of package wgdev run against it and against the real drivers. It cannot talk to
// real WireGuard, and it is not secure: its messages can be forged from a capture or a public key.
//
// It leaves out cookies (it is never under load), preshared keys, persistent keepalives and
// counter exhaustion, which no simulation runs long enough to reach.
package wgmodel

import (
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Model implements wgdev.Driver. It has one timer and a fixed number of goroutines however many
// peers it has, and works in a testing/synctest bubble.
type Model struct {
	tun      tun.Device
	bind     conn.Bind
	endpoint func(trust.GatewayID) string
	own      trust.ExchangeKey
	mtu      int
	clock    func() time.Time
	epoch    time.Time // session times count from here

	running sync.WaitGroup
	closing chan struct{}
	earlier chan struct{} // capacity 1: sleeping has changed

	mu       sync.Mutex // guards all below
	random   *rand.Rand
	peers    map[trust.ExchangeKey]*peer
	allowed  lpm.Table[*peer] // allowed IPs
	indices  map[uint32]index // of handshakes and sessions
	schedule schedule
	sleeping int64   // when the schedule is checked next
	out      *outbox // of the goroutine that holds mu
}

// Config configures a Model.
type Config struct {
	// PublicKey of the gateway. Required.
	PublicKey trust.ExchangeKey
	// EndpointText returns the endpoint of a gateway for Bind.ParseEndpoint. Required.
	EndpointText func(trust.GatewayID) string
	// Now is the gateway's wall clock, for the timestamps of handshakes; it may be wrong
	// and jump. Nil means time.Now. All other times come from package time.
	Now func() time.Time
	// Seed makes random choices repeatable, given the same key and the same virtual start time.
	Seed uint64
}

// New returns a model without peers that owns t and bind. It starts nothing before Up.
func New(c Config, t tun.Device, bind conn.Bind) *Model {
	if c.Now == nil {
		c.Now = time.Now
	}
	epoch, seed := time.Now(), [32]byte(c.PublicKey)
	for i := range 8 {
		seed[i] ^= byte(c.Seed >> (8 * i))
		seed[8+i] ^= byte(epoch.UnixNano() >> (8 * i)) // a restarted gateway makes other choices
	}
	return &Model{
		tun: t, bind: bind, endpoint: c.EndpointText, own: c.PublicKey, clock: c.Now, epoch: epoch,
		closing:  make(chan struct{}),
		earlier:  make(chan struct{}, 1),
		random:   rand.New(rand.NewChaCha8(seed)), //nolint:gosec // repeatable on purpose
		peers:    make(map[trust.ExchangeKey]*peer),
		indices:  make(map[uint32]index),
		sleeping: never,
	}
}

// Up opens the bind and starts the goroutines, which end in Close.
func (m *Model) Up() (err error) {
	if m.mtu, err = m.tun.MTU(); err != nil {
		return err
	}
	receive, _, err := m.bind.Open(0)
	if err != nil {
		return err
	}
	for _, f := range receive {
		m.running.Go(func() { m.receive(f) })
	}
	m.running.Go(m.read)
	m.running.Go(m.run)
	m.running.Go(m.drain)
	return nil
}

// Close closes the interface and the bind and drops all peers. Call it once.
func (m *Model) Close() {
	close(m.closing)
	_, _ = m.tun.Close(), m.bind.Close() // wgdev keeps the error of the interface
	m.running.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.peers, m.indices, m.schedule, m.allowed = map[trust.ExchangeKey]*peer{}, map[uint32]index{}, nil, lpm.Table[*peer]{}
}

// Set applies validated changes.
func (m *Model) Set(changes engine.Changes) error {
	endpoints := make(map[trust.GatewayID]conn.Endpoint)
	for _, c := range changes { // before the lock: the bind has locks of its own
		if c.Op == engine.AddPeer {
			e, err := m.bind.ParseEndpoint(m.endpoint(c.Peer))
			if err != nil {
				return err
			}
			endpoints[c.Peer] = e
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	select {
	case <-m.closing:
		return net.ErrClosed
	default:
	}
	for _, c := range changes {
		switch p := m.peers[c.Key]; {
		case p == nil && c.Op == engine.AddPeer:
			m.peers[c.Key] = &peer{key: c.Key, endpoint: endpoints[c.Peer], lastSent: m.now() - int64(rekeyTimeout), slot: -1}
		case p == nil:
		case c.Op == engine.RemovePeer:
			m.remove(p)
		case c.Op == engine.AddPrefix:
			m.allowed.Insert(c.Prefix, p)
		case c.Op == engine.RemovePrefix:
			if owner, _ := m.allowed.Get(c.Prefix); owner == p {
				m.allowed.Delete(c.Prefix)
			}
		}
	}
	return nil
}

func (m *Model) remove(p *peer) {
	m.zero(p)
	m.unschedule(p)
	delete(m.peers, p.key)
	var owned []netip.Prefix
	for prefix, owner := range m.allowed.All() {
		if owner == p {
			owned = append(owned, prefix)
		}
	}
	for _, prefix := range owned {
		m.allowed.Delete(prefix)
	}
}

// Stats reports the counters of each peer.
func (m *Model) Stats(report func(key trust.ExchangeKey, rx, tx uint64, handshake time.Time)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for key, p := range m.peers {
		report(key, p.rx, p.tx.Load(), p.lastHandshake())
	}
	return nil
}

// Initiator returns the sender of a handshake initiation for this gateway.
func (m *Model) Initiator(b []byte) (trust.ExchangeKey, bool) {
	msg, ok := parseInitiation(b, m.own)
	return msg.from, ok
}

// LastHandshakes returns a lookup of the last handshake of a peer.
func (m *Model) LastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error) {
	return func(key trust.ExchangeKey) (time.Time, bool) {
		m.mu.Lock()
		defer m.mu.Unlock()
		p := m.peers[key]
		if p == nil {
			return time.Time{}, false
		}
		return p.lastHandshake(), true
	}, nil
}

// Initiate starts a handshake: with restart after discarding the session, else only if there is none.
func (m *Model) Initiate(key trust.ExchangeKey, restart bool) bool {
	var out outbox
	m.enter(&out)
	defer m.leave()
	p := m.peers[key]
	if p == nil {
		return false
	}
	if restart {
		m.expire(p)
		m.initiate(p, false)
	} else {
		m.keepalive(p)
	}
	return true
}

// Rekey starts a handshake and keeps the current session meanwhile.
func (m *Model) Rekey(key trust.ExchangeKey) {
	var out outbox
	m.enter(&out)
	defer m.leave()
	if p := m.peers[key]; p != nil {
		m.initiate(p, false)
	}
}

// never is later than all times of a model.
const never = math.MaxInt64

// index is the target of a receiver index: a session, or the handshake of a peer.
type index struct {
	peer    *peer
	session *session
}

func (m *Model) now() int64 { return int64(time.Since(m.epoch)) + 1 } // never zero

func (m *Model) jitter() time.Duration { return time.Duration(m.random.Int64N(int64(rekeyJitter))) }

func (m *Model) newSecret() (s secret) {
	for i := range s {
		s[i] = byte(m.random.Uint32())
	}
	return s
}

func (m *Model) newIndex() uint32 {
	for {
		i := m.random.Uint32()
		if _, taken := m.indices[i]; i != 0 && !taken {
			return i
		}
	}
}
