package psk

import (
	"context"
	"crypto/mlkem"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// device keeps its preshared key. Its one peer has always just completed a handshake.
type device struct {
	wgdev.Presharer
	peer  trust.ExchangeKey
	key   [32]byte // guarded by Service.mu
	stale bool     // its last handshake is long ago instead; guarded likewise
}

func (d *device) Preshare(_ trust.GatewayID, key [32]byte) error { d.key = key; return nil }
func (d *device) Rekey(trust.ExchangeKey)                        {}
func (d *device) Stats() map[trust.ExchangeKey]wgdev.PeerStats {
	if d.stale {
		return map[trust.ExchangeKey]wgdev.PeerStats{d.peer: {LastHandshake: time.Unix(1, 0)}}
	}
	return map[trust.ExchangeKey]wgdev.PeerStats{d.peer: {LastHandshake: time.Now()}}
}

// pair is two gateways that negotiate with each other; the first has the smaller ID.
type pair struct {
	gateways            [2]*statetest.Gateway
	sides               [2]*Service
	lost                chan error  // replaces the next response to OpPreshare
	down, downAfterLoss atomic.Bool // streams pass nothing
}

func (p *pair) key(i int) [32]byte {
	p.sides[i].mu.Lock()
	defer p.sides[i].mu.Unlock()
	return p.sides[i].cfg.Device.(*device).key
}

// failHandshakes reports failing handshakes to some sides each second, until done or for three minutes.
func (p *pair) failHandshakes(done func() bool, sides ...int) bool {
	for range 180 {
		for _, i := range sides {
			p.sides[i].OnHandshakeFailure(p.gateways[1-i].ID)
		}
		time.Sleep(time.Second) // virtual
		if done() {
			return true
		}
	}
	return false
}

func (p *pair) agrees() bool { return p.key(0) == p.key(1) }

func newPair(t *testing.T) *pair {
	ca, network, lost := statetest.NewCA(), peerapitest.Network{}, make(chan error, 1)
	gateways := [2]*statetest.Gateway{ca.Gateway("gw-two", "two", "10.2.0.0/16"), ca.Gateway("gw-three", "three", "10.3.0.0/16")}
	slices.SortFunc(gateways[:], func(a, b *statetest.Gateway) int { return a.ID.Compare(b.ID) })
	p := &pair{gateways: gateways, lost: lost}
	sides := &p.sides
	for i, g := range gateways {
		l := peerstest.Open(ca, g)
		r := l.Add(gateways[1-i].Record(func(r *record.Record) { r.Capabilities = record.Preshares }))
		l.SetPath(r.ID, "192.0.2.9:17946", true)
		api := network.Add(t.Context(), l.Self, l.Report, func(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
			if p.down.Load() {
				return errors.New("streams are down")
			}
			if req.Op == peerapi.OpEncapsulate {
				return sides[i].HandleEncapsulate(ctx, from, req, resp)
			}
			err := sides[i].HandlePreshare(ctx, from, req, resp)
			select {
			case err = <-lost:
				p.down.Store(p.downAfterLoss.Load())
			default:
			}
			return err
		})
		sides[i] = New(Config{
			Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, API: api, Paths: new(paths), Device: &device{peer: r.WireGuard},
		})
	}
	for _, s := range sides {
		go func() { _ = s.Run(t.Context()) }()
	}
	return p
}

func TestMismatchThatNeitherSideKnowsOfIsRenegotiated(t *testing.T) {
	for side := range 2 {
		synctest.Test(t, func(t *testing.T) {
			p := newPair(t)
			time.Sleep(time.Minute) // virtual
			p.sides[0].mu.Lock()
			p.sides[0].cfg.Device.(*device).key = [32]byte{1} // as in a snapshot of its memory
			p.sides[0].mu.Unlock()
			if !p.failHandshakes(p.agrees, side) || p.key(0) == [32]byte{} {
				t.Errorf("side %d noticed it, and the pair has no common key", side)
			}
		})
	}
}

func TestLostResponseIsResolvedWithoutStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.sides[1].mu.Lock()
		p.sides[1].cfg.Device.(*device).stale = true
		p.sides[1].mu.Unlock()
		p.downAfterLoss.Store(true)
		p.lost <- errors.New("lost")
		time.Sleep(time.Minute) // virtual
		if p.agrees() || !p.failHandshakes(p.agrees, 0, 1) {
			t.Fatal("want a mismatch, and then a common key")
		}
		for i, side := range p.sides {
			if !side.Protects(p.gateways[1-i].ID, time.Now().Add(time.Minute)) {
				t.Errorf("side %d reports no protection", i)
			}
		}
	})
}

func TestDroppedHandshakesAndStreamsDoNotRemoveTheKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		time.Sleep(time.Minute) // virtual
		agreed := p.key(0)
		p.down.Store(true)
		if agreed == [32]byte{} || p.failHandshakes(func() bool { return p.key(0) != agreed || p.key(1) != agreed }, 0, 1) {
			t.Error("a side gave up the key")
		}
	})
}

func TestBothSidesEndWithOneKeyWhateverHappens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		gateways, sides, lost, key := p.gateways, p.sides, p.lost, p.key
		seen := map[[32]byte]bool{{}: true}
		after := func(what string, fresh bool) {
			t.Helper()
			time.Sleep(time.Minute) // virtual
			if key(0) != key(1) || seen[key(0)] == fresh {
				t.Errorf("after %s: equal %v, new %v", what, key(0) == key(1), !seen[key(0)])
			}
			seen[key(0)] = true
		}
		after("the start", true)
		for i, s := range sides {
			lost <- errors.New("lost")
			s.Forget(gateways[1-i].ID)
			after("one side has forgotten the key, and a response was lost", true)
		}
		for _, op := range []string{peerapi.OpEncapsulate, peerapi.OpPreshare} {
			if _, err := sides[0].cfg.API.Ask(t.Context(), gateways[1].ID, peerapi.Request{Op: op, Object: confirmation(key(0))}); err == nil {
				t.Errorf("%s accepts an invalid request", op)
			}
		}
		after("invalid requests", false)
		time.Sleep(keyLifetime) // virtual
		after("a day", true)
	})
}

func TestDeviceWithoutPresharedKeysRefusesToNegotiate(t *testing.T) {
	s, peer := New(Config{Report: peerstest.New().Report}), trust.GatewayID{2}
	req := peerapi.Request{Object: statetest.Must(mlkem.GenerateKey768()).EncapsulationKey().Bytes()}
	if err := s.HandleEncapsulate(t.Context(), peer, req, new(peerapi.Response)); !errors.Is(err, errUnexpected) {
		t.Errorf("got %v, want %v", err, errUnexpected)
	}
	s.Forget(peer)
	if err := s.Run(t.Context()); err != nil || s.Protects(peer, time.Now()) {
		t.Errorf("Run: %v, protected: %v", err, s.Protects(peer, time.Now()))
	}
}
