package overlay

import (
	"bytes"
	"context"
	"crypto/mlkem"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wgdev"
)

// Operations of the peer API. Two that have different secrets make no session, so none is used
// before long messages have passed both ways.
const (
	opEncapsulate = "encapsulate" // brings a key of ML-KEM-768, for a ciphertext
	opPreshare    = "preshare"    // says that the ciphertext has arrived
)

const (
	secretLifetime = 24 * time.Hour
	quantumPause   = time.Second
	quantumMany    = 16 // agreements at a time, and with idle peers at first
	// quantumIdle is the time between two agreements with idle peers: each costs a connection.
	quantumIdle = time.Minute
	// idleBytes are more than the handshakes at a start.
	idleBytes = 2 << 10
	// handshakeTime is how long WireGuard waits for a handshake (Rekey-Timeout, paper, section 6.1).
	// One that ends later than this after a secret was set has begun with it.
	handshakeTime = 5 * time.Second
)

// quantum agrees with each peer on a preshared key for WireGuard that a quantum computer does not
// find in recorded traffic. A secret is on no disk, and ends with the run of either side.
type quantum struct {
	*board
	registry *registry
	api      *peerAPI
	device   wgdev.Presharer // nil: it has no preshared keys
	answers  func(GatewayID) bool

	mu    sync.Mutex // guards pacts and what is in them; held while the device is told
	pacts map[GatewayID]*pact
}

// pact is how things stand with one run of a peer.
type pact struct {
	first, last time.Time // when secrets were set; zero: none is
	used        bool      // a session was made with one
	doubt       bool      // the peer may have another secret
	leading     bool      // this side is asking
	offered     *[32]byte // waits for opPreshare
	retry       time.Time
	failures    int
}

func (p *pact) covers(handshake time.Time) bool {
	return p != nil && (p.used || !p.first.IsZero() && handshake.After(p.first.Add(handshakeTime)))
}

// protects reports whether the session that a handshake made has a secret in it.
func (q *quantum) protects(id GatewayID, handshake time.Time) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.pacts[id].covers(handshake)
}

func (q *quantum) pactLocked(id GatewayID) *pact {
	if q.pacts[id] == nil {
		q.pacts[id] = new(pact)
	}
	return q.pacts[id]
}

// forget is told of a peer that was started anew or is gone. If that is a mistake, as beside a
// clone, it still has its secret.
func (q *quantum) forget(id GatewayID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if p := q.pacts[id]; p != nil {
		q.pacts[id] = &pact{doubt: p.doubt || !p.first.IsZero(), retry: time.Now().Add(quantumPause)}
		_ = q.device.Preshare(id, [32]byte{}) // the next agreement sets it too
	}
}

func (q *quantum) run(ctx context.Context) error {
	var agreeing sync.WaitGroup
	defer agreeing.Wait()
	idle := rate.NewLimiter(rate.Every(quantumIdle), quantumMany)
	for q.device != nil {
		if sleep(ctx, q.registry.paced(quantumPause/2+rand.N(quantumPause))); ctx.Err() != nil {
			break
		}
		stats, begun := sync.OnceValue(q.device.Stats), 0
		for _, r := range q.registry.book.All() {
			if begun == quantumMany || r.Capabilities&record.Preshares == 0 || !q.answers(r.ID) {
				continue
			}
			if p := q.due(r, stats, idle); p != nil {
				begun++
				agreeing.Go(func() { q.ended(p, q.agree(ctx, r.ID, p)) })
			}
		}
	}
	return nil
}

// due returns the pact with a gateway if this side is to ask now: the one with the smaller ID, or
// one in doubt.
func (q *quantum) due(r *record.Record, stats func() map[trust.ExchangeKey]wgdev.PeerStats, idle *rate.Limiter) *pact {
	q.mu.Lock()
	defer q.mu.Unlock()
	p, now, first := q.pactLocked(r.ID), time.Now(), compareIDs(q.registry.self.id, r.ID) < 0
	// Each side counts from when it was told, which is up to a request apart.
	if !p.used && !p.first.IsZero() && now.Sub(p.first) > handshakeTime+apiTimeout {
		if p.used = p.covers(stats()[r.WireGuard].LastHandshake); !p.used {
			q.device.Rekey(r.WireGuard)
		}
	}
	if p.leading || now.Before(p.retry) {
		return nil
	}
	if !p.doubt {
		if !first || now.Sub(p.last) < secretLifetime {
			return nil
		}
		// The first handshake is not to be disturbed.
		if s := stats()[r.WireGuard]; s.LastHandshake.IsZero() || s.Rx+s.Tx < idleBytes && !idle.Allow() {
			return nil
		}
	}
	p.leading, p.offered = true, nil
	return p
}

func (q *quantum) ended(p *pact, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if p.leading = false; err != nil {
		q.count("quantum.failed")
		p.failures = min(p.failures+1, 5)
		p.retry = time.Now().Add(rand.N(quantumPause << p.failures))
	}
}

func (q *quantum) secret(shared, key, ciphertext []byte) [32]byte {
	return trust.Hash("preshared", q.registry.self.mesh[:], shared, key, ciphertext)
}

func receipt(secret [32]byte) []byte { return new(trust.Hash("preshared-receipt", secret[:]))[:] }

func (q *quantum) agree(ctx context.Context, id GatewayID, p *pact) error {
	ctx, cancel := context.WithTimeout(ctx, 5*apiTimeout) // a connection and two requests, by satellite
	defer cancel()
	private, err := mlkem.GenerateKey768()
	if err != nil {
		return err
	}
	key := private.EncapsulationKey().Bytes()
	resp, err := q.api.ask(ctx, id, apiRequest{Op: opEncapsulate, Object: key})
	if err != nil {
		return err
	}
	shared, err := private.Decapsulate(resp.Object)
	if err != nil {
		return err
	}
	secret := q.secret(shared, key, resp.Object)
	_, err = q.api.ask(ctx, id, apiRequest{Op: opPreshare, Object: receipt(secret)})
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pacts[id].doubt = true; err != nil || q.pacts[id] != p {
		return err
	}
	return q.setLocked(id, secret)
}

func (q *quantum) setLocked(id GatewayID, secret [32]byte) error {
	p, err := q.pacts[id], q.device.Preshare(id, secret)
	if p.offered, p.doubt = nil, err != nil; err != nil {
		return err
	}
	if p.last, p.failures = time.Now(), 0; p.first.IsZero() {
		p.first = p.last
	}
	q.count("quantum.agreed")
	return nil
}

var errNoAgreement = errors.New("no such agreement now")

func (q *quantum) answerEncapsulate(_ context.Context, from GatewayID, req apiRequest, resp *apiResponse) error {
	key, err := mlkem.NewEncapsulationKey768(req.Object)
	if err != nil || q.device == nil {
		q.count("api.refused")
		return errNoAgreement
	}
	shared, ciphertext := key.Encapsulate()
	q.mu.Lock()
	defer q.mu.Unlock()
	p := q.pactLocked(from)
	if p.leading {
		return errNoAgreement
	}
	p.offered, resp.Object = new(q.secret(shared, req.Object, ciphertext)), ciphertext
	return nil
}

func (q *quantum) answerPreshare(_ context.Context, from GatewayID, req apiRequest, _ *apiResponse) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	p := q.pacts[from]
	if p == nil || p.offered == nil || !bytes.Equal(receipt(*p.offered), req.Object) {
		q.count("api.refused")
		return errNoAgreement
	}
	return q.setLocked(from, *p.offered)
}
