package psk

import (
	"context"
	"crypto/mlkem"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wgdev"
)

// device keeps its preshared key. Its one peer has always just completed a handshake.
type device struct {
	wgdev.Presharer
	peer trust.ExchangeKey
	key  [32]byte // guarded by Service.mu
}

func (d *device) Preshare(_ trust.GatewayID, key [32]byte) error { d.key = key; return nil }
func (d *device) Stats() map[trust.ExchangeKey]wgdev.PeerStats {
	return map[trust.ExchangeKey]wgdev.PeerStats{d.peer: {LastHandshake: time.Now()}}
}

func TestBothSidesEndWithOneKeyWhateverHappens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, network, lost := statetest.NewCA(), peerapitest.Network{}, make(chan error, 1)
		gateways := [2]*statetest.Gateway{ca.Gateway("gw-two", "two", "10.2.0.0/16"), ca.Gateway("gw-three", "three", "10.3.0.0/16")}
		var sides [2]*Service
		for i, g := range gateways {
			l := peerstest.Open(ca, g)
			r := l.Add(gateways[1-i].Record(func(r *record.Record) { r.Capabilities = record.Preshares }))
			l.SetPath(r.ID, "192.0.2.9:17946", true)
			api := network.Add(t.Context(), l.Self, l.Report, func(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
				if req.Op == peerapi.OpEncapsulate {
					return sides[i].HandleEncapsulate(ctx, from, req, resp)
				}
				err := sides[i].HandlePreshare(ctx, from, req, resp)
				select {
				case err = <-lost:
				default:
				}
				return err
			})
			sides[i] = New(Config{Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, API: api, Device: &device{peer: r.WireGuard}})
		}
		for _, s := range sides {
			go func() { _ = s.Run(t.Context()) }()
		}
		key := func(i int) [32]byte {
			sides[i].mu.Lock()
			defer sides[i].mu.Unlock()
			return sides[i].cfg.Device.(*device).key
		}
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
