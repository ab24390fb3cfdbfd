package overlay

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wgdev"
)

// presharer notes its secret; its one peer has just shaken hands.
type presharer struct {
	wgdev.Presharer
	peer   trust.ExchangeKey
	secret [32]byte // guarded by quantum.mu
}

func (p *presharer) Preshare(_ GatewayID, secret [32]byte) error { p.secret = secret; return nil }
func (p *presharer) Stats() map[trust.ExchangeKey]wgdev.PeerStats {
	return map[trust.ExchangeKey]wgdev.PeerStats{p.peer: {LastHandshake: time.Now()}}
}

func TestBothSidesEndWithOneSecretWhateverHappens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, lost := newOffice(t), make(chan error, 1)
		members := [2]*member{o.newMember("two", "10.2.0.0/16"), o.newMember("three", "10.3.0.0/16")}
		var sides [2]*quantum
		for i, own := range members {
			g := o.registry(new(notes))
			r := o.mustOffer(g, members[1-i].record(func(r *record.Record) { r.Capabilities = record.Preshares }))
			g.self = &self{id: own.id}
			q := &quantum{board: g.board, registry: g, device: &presharer{peer: r.WireGuard}, answers: func(GatewayID) bool { return true }, pacts: make(map[GatewayID]*pact)}
			q.api = &peerAPI{board: g.board, dial: pipe(t, func(c net.Conn) { sides[1-i].api.serve(t.Context(), own.id, c) }), ops: map[string]apiOperation{
				opEncapsulate: q.answerEncapsulate,
				opPreshare: func(ctx context.Context, from GatewayID, req apiRequest, resp *apiResponse) error {
					err := q.answerPreshare(ctx, from, req, resp)
					select {
					case err = <-lost:
					default:
					}
					return err
				},
			}}
			sides[i] = q
		}
		for _, q := range sides {
			go func() { _ = q.run(t.Context()) }()
		}
		secret := func(i int) [32]byte {
			sides[i].mu.Lock()
			defer sides[i].mu.Unlock()
			return sides[i].device.(*presharer).secret
		}
		seen := map[[32]byte]bool{{}: true}
		after := func(what string, fresh bool) {
			t.Helper()
			time.Sleep(time.Minute) // virtual
			if secret(0) != secret(1) || seen[secret(0)] == fresh {
				t.Errorf("after %s: equal %v, new %v", what, secret(0) == secret(1), !seen[secret(0)])
			}
			seen[secret(0)] = true
		}
		after("the start", true)
		for i, q := range sides {
			lost <- errors.New("lost")
			q.forget(members[1-i].id)
			after("one side has forgotten, and an answer was lost", true)
		}
		for _, op := range []string{opEncapsulate, opPreshare} {
			if _, err := sides[0].api.ask(t.Context(), members[1].id, apiRequest{Op: op, Object: receipt(secret(0))}); err == nil {
				t.Errorf("%s takes nonsense", op)
			}
		}
		after("nonsense", false)
		time.Sleep(secretLifetime) // virtual
		after("a day", true)
	})
}
