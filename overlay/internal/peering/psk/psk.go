// Package psk negotiates a WireGuard preshared key with each peer by ML-KEM-768, so that a quantum computer cannot
// decrypt recorded traffic. A key is never written to disk, and ends when either side restarts.
//
// Peers with different keys cannot complete a handshake. A negotiation therefore has two requests, and neither side
// installs the key before large messages have passed in both directions.
//
// If the keys differ all the same, handshakes fail, and the peers negotiate again. If the last response was lost and
// streams stay down, one side alternates between the keys that the other may have, while the other keeps its key.
// Failing handshakes therefore never take a pair back to a key that both have replaced, nor to none.
package psk

import (
	"bytes"
	"context"
	"crypto/mlkem"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

const (
	keyLifetime = 24 * time.Hour
	interval    = time.Second // mean time between two passes over all peers
	// burst is how many negotiations one pass starts, and how many idle peers are served before idleInterval applies.
	burst = 16
	// idleInterval is the time between two negotiations with idle peers. Each costs a connection.
	idleInterval = time.Minute
	// idleBytes is more traffic than the handshakes after a start.
	idleBytes = 2 << 10
	// activeFor is how long after a reported packet the counters of a peer are read. The port reports one packet after
	// each probe, and a path in use is probed every 25 s at most.
	activeFor = 30 * time.Second
	// rekeyTimeout is how long WireGuard waits for a handshake (WireGuard paper, section 6.1). A handshake that
	// completes later than this after a key was installed has used that key.
	rekeyTimeout = 5 * time.Second
	// While handshakes fail, each alternative key is tried for tryFor, in which WireGuard sends an initiation, and a
	// negotiation begins after resyncPause, which doubles.
	tryFor             = rekeyTimeout + 2*time.Second
	resyncPause        = time.Minute
	longestResyncPause = 16 * time.Minute
	// forgottenFor is how long Forget is remembered. The other side has dropped its session and its key by then.
	forgottenFor = 10 * time.Minute
	// maxAlternatives bounds the keys of failed negotiations that are kept.
	maxAlternatives = 3
)

var errUnexpected = errors.New("unexpected preshared key request")

// Config has the dependencies of a Service.
type Config struct {
	Self     *state.Identity
	Report   *telemetry.Reporter
	Activity *loop.Activity
	Registry *peers.Registry
	Peers    *peers.Table
	API      *peerapi.API
	Device   wgdev.Presharer // nil if the device has no preshared keys
}

// Service negotiates and renews the keys. Safe for concurrent use.
type Service struct {
	cfg  Config
	used sync.Map // the time of the last call of Used, by gateway ID; not under mu, because the device calls Used

	mu     sync.Mutex // guards peers and its values; held while the device is called
	peers  map[trust.GatewayID]*peer
	pruned time.Time
}

// peer is the state of the key for one run of a peer.
type peer struct {
	first, last time.Time // when keys were installed; zero: never
	used        bool      // a handshake has used a key
	uncertain   bool      // the peer may have a different key
	initiating  bool      // this side has a negotiation in progress
	pending     *[32]byte // waits for OpPreshare
	retry       time.Time
	failures    int

	key          [32]byte   // in the device; zero: none
	alternatives [][32]byte // that the peer may have instead

	// Of HandshakeFails.
	failed, tried, resynced time.Time
	resyncPause             time.Duration
}

func (p *peer) covers(handshake time.Time) bool {
	return p != nil && (p.used || !p.first.IsZero() && handshake.After(p.first.Add(rekeyTimeout)))
}

// New returns a Service.
func New(cfg Config) *Service { return &Service{cfg: cfg, peers: make(map[trust.GatewayID]*peer)} }

// Protects reports whether the handshake with a peer at the given time used a preshared key.
func (s *Service) Protects(id trust.GatewayID, handshake time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.peers[id].covers(handshake)
}

// Forget removes the key of a peer that has restarted or is gone. The peer may still have the key, for example if
// the restart was that of a clone, so this side negotiates again.
func (s *Service) Forget(id trust.GatewayID) {
	s.used.Delete(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.peers[id]; p != nil {
		s.peers[id] = &peer{uncertain: p.uncertain || !p.first.IsZero(), retry: time.Now().Add(interval)}
		_ = s.cfg.Device.Preshare(id, [32]byte{}) // the next negotiation overwrites it in any case
	}
}

// Used reports a packet to a peer.
func (s *Service) Used(id trust.GatewayID) { s.used.Store(id, time.Now()) }

// HandshakeFails reports that a peer answers probes and completes no handshake. It may have another key.
func (s *Service) HandshakeFails(id trust.GatewayID) {
	r, known := s.cfg.Registry.Get(id)
	if s.cfg.Device == nil || !known {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p, now := s.peerLocked(id), time.Now()
	if now.Sub(p.failed) >= resyncPause {
		p.resyncPause = 0
	}
	if p.failed = now; now.Sub(p.resynced) >= max(resyncPause, p.resyncPause) && r.Capabilities&record.Preshares != 0 {
		p.resynced, p.resyncPause, p.uncertain = now, min(max(resyncPause, 2*p.resyncPause), longestResyncPause), true
		s.cfg.Report.Count("quantum.resynced")
	}
	if len(p.alternatives) > 0 && now.Sub(p.tried) >= tryFor {
		if before := p.key; s.setKeyLocked(id, p, p.alternatives[0]) == nil {
			p.alternatives, p.tried = append(p.alternatives[1:], before), now
		}
	}
	s.cfg.Device.Rekey(r.WireGuard)
}

func (s *Service) peerLocked(id trust.GatewayID) *peer {
	if s.peers[id] == nil {
		s.peers[id] = new(peer)
	}
	return s.peers[id]
}

// Run starts the negotiations that are due, until ctx ends. Without a Device it returns at once.
func (s *Service) Run(ctx context.Context) error {
	var negotiations sync.WaitGroup
	defer negotiations.Wait()
	idle := rate.NewLimiter(rate.Every(idleInterval), burst)
	for s.cfg.Device != nil && s.cfg.Activity.Sleep(ctx, loop.Coarse(s.cfg.Registry.Scale(interval/2+rand.N(interval)))) {
		s.prune()
		stats, started := sync.OnceValue(s.cfg.Device.Stats), 0
		for _, r := range s.inTurn() {
			if started == burst {
				break
			}
			if p := s.due(r, stats, idle); p != nil {
				started++
				negotiations.Go(func() { s.finish(p, s.negotiate(ctx, r.ID, p)) })
			}
		}
	}
	return nil
}

// inTurn returns the reachable peers that take preshared keys. The peer whose last negotiation failed most recently
// comes last, so that peers which keep failing cannot take every place of a pass and every turn of the idle peers.
func (s *Service) inTurn() []*record.Record {
	records := slices.DeleteFunc(slices.Clone(s.cfg.Registry.All()), func(r *record.Record) bool {
		return r.Capabilities&record.Preshares == 0 || !s.cfg.Peers.Alive(r.ID)
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	slices.SortStableFunc(records, func(a, b *record.Record) int { return s.peerLocked(a.ID).retry.Compare(s.peerLocked(b.ID).retry) })
	return records
}

// prune drops the state of members that have had no record for a while. Leaves come and go all the time.
func (s *Service) prune() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.pruned) < forgottenFor {
		return
	}
	s.pruned = time.Now()
	maps.DeleteFunc(s.peers, func(id trust.GatewayID, p *peer) bool {
		_, known := s.cfg.Registry.Get(id)
		return !known && p.first.IsZero() && time.Since(p.retry) > forgottenFor
	})
}

// due returns the state of a peer if this side should initiate now: it has the smaller ID, or is uncertain of the key.
func (s *Service) due(r *record.Record, stats func() map[trust.ExchangeKey]wgdev.PeerStats, idle *rate.Limiter) *peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, now, smallerID := s.peerLocked(r.ID), time.Now(), s.cfg.Self.ID.Compare(r.ID) < 0
	// The two sides install the key up to one request apart.
	if !p.used && !p.first.IsZero() && now.Sub(p.first) > rekeyTimeout+peerapi.Timeout {
		if p.used = p.covers(stats()[r.WireGuard].LastHandshake); !p.used {
			s.cfg.Device.Rekey(r.WireGuard)
		}
	}
	if len(p.alternatives) > 0 && !p.uncertain && stats()[r.WireGuard].LastHandshake.After(p.last.Add(rekeyTimeout)) {
		p.alternatives = nil // the initiator has the new key
	}
	if p.initiating || now.Before(p.retry) {
		return nil
	}
	if !p.uncertain {
		if !smallerID || now.Sub(p.last) < keyLifetime {
			return nil
		}
		// Reading the counters visits all peers, so it waits for traffic or for the turn of an idle peer.
		if at, ok := s.used.Load(r.ID); (!ok || now.Sub(at.(time.Time)) > activeFor) && idle.Tokens() < 1 {
			return nil
		}
		// Do not disturb the first handshake.
		if st := stats()[r.WireGuard]; st.LastHandshake.IsZero() || st.Rx+st.Tx < idleBytes && !idle.Allow() {
			return nil
		}
	}
	p.initiating, p.pending = true, nil
	return p
}

// finish ends a negotiation, with exponential backoff after a failure.
func (s *Service) finish(p *peer, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.initiating = false; err != nil {
		s.cfg.Report.Count("quantum.failed")
		p.failures = min(p.failures+1, 5)
		p.retry = time.Now().Add(rand.N(interval << p.failures))
	}
}

func (s *Service) negotiate(ctx context.Context, id trust.GatewayID, p *peer) error {
	ctx, cancel := context.WithTimeout(ctx, 5*peerapi.Timeout) // a connection and two requests over a satellite link
	defer cancel()
	private, err := mlkem.GenerateKey768()
	if err != nil {
		return err
	}
	public := private.EncapsulationKey().Bytes()
	resp, err := s.cfg.API.Ask(ctx, id, peerapi.Request{Op: peerapi.OpEncapsulate, Object: public})
	if err != nil {
		return err
	}
	shared, err := private.Decapsulate(resp.Object)
	if err != nil {
		return err
	}
	key := s.derive(shared, public, resp.Object)
	_, err = s.cfg.API.Ask(ctx, id, peerapi.Request{Op: peerapi.OpPreshare, Object: confirmation(key)})
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.peerLocked(id).uncertain = true; s.peers[id] != p {
		return err
	}
	if err != nil { // the peer may have installed it
		p.alternatives = slices.Insert(p.alternatives[:min(len(p.alternatives), maxAlternatives-1)], 0, key)
		return err
	}
	return s.installLocked(id, key)
}

// HandleEncapsulate answers peerapi.OpEncapsulate. The key stays pending until HandlePreshare.
func (s *Service) HandleEncapsulate(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	public, err := mlkem.NewEncapsulationKey768(req.Object)
	if err != nil || s.cfg.Device == nil {
		s.cfg.Report.Count("api.refused")
		return errUnexpected
	}
	shared, ciphertext := public.Encapsulate()
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.peerLocked(from)
	if p.initiating {
		return errUnexpected
	}
	p.pending, resp.Object = new(s.derive(shared, req.Object, ciphertext)), ciphertext
	return nil
}

// HandlePreshare answers peerapi.OpPreshare: it installs the pending key if the peer shows that it has the same.
func (s *Service) HandlePreshare(_ context.Context, from trust.GatewayID, req peerapi.Request, _ *peerapi.Response) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.peers[from]
	if p == nil || p.pending == nil || !bytes.Equal(confirmation(*p.pending), req.Object) {
		s.cfg.Report.Count("api.refused")
		return errUnexpected
	}
	before := p.key
	if err := s.installLocked(from, *p.pending); err != nil {
		return err
	}
	// An older initiator that misses the response keeps its key, and never tries the new one.
	if r, ok := s.cfg.Registry.Get(from); ok && r.Capabilities&record.ReportsDefects == 0 {
		p.alternatives = [][32]byte{before}
	}
	return nil
}

func (s *Service) installLocked(id trust.GatewayID, key [32]byte) error {
	p := s.peers[id]
	err := s.setKeyLocked(id, p, key)
	if p.pending, p.uncertain = nil, err != nil; err != nil {
		return err
	}
	p.last, p.failures, p.alternatives = time.Now(), 0, nil
	s.cfg.Report.Count("quantum.agreed")
	return nil
}

func (s *Service) setKeyLocked(id trust.GatewayID, p *peer, key [32]byte) error {
	if err := s.cfg.Device.Preshare(id, key); err != nil {
		return err
	}
	switch p.key = key; {
	case key == [32]byte{}:
		p.first, p.used = time.Time{}, false
	case p.first.IsZero():
		p.first = time.Now()
	}
	return nil
}

func (s *Service) derive(shared, public, ciphertext []byte) [32]byte {
	return trust.Hash("preshared", s.cfg.Self.Mesh[:], shared, public, ciphertext)
}

// confirmation shows possession of a key without revealing it.
func confirmation(key [32]byte) []byte { return new(trust.Hash("preshared-receipt", key[:]))[:] }
