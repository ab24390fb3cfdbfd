package overlay

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// newExchangers are the anti-entropy of two gateways, whose streams lead to each other.
func newExchangers(t *testing.T, o *office) (a, b *entropy) {
	a, b = newEntropy(o.registry(new(notes))), newEntropy(o.registry(new(notes)))
	for _, e := range []*entropy{a, b} {
		e.knows = func(GatewayID) bool { return true }
		e.answers = e.knows
	}
	a.dial = pipe(t, func(c net.Conn) { b.serve(GatewayID{1}, c) })
	return a, b
}

func TestExchangeMakesBothSidesEqual(t *testing.T) {
	o := newOffice(t)
	a, b := newExchangers(t, o)
	two, three, four := o.newMember("two", "10.2.0.0/16"), o.newMember("three", "10.3.0.0/16"), o.newMember("four", "10.4.0.0/16")
	old := four.record()
	o.mustOffer(a.registry, two.record())
	o.mustOffer(b.registry, three.record())
	o.mustOffer(a.registry, old)
	o.mustOffer(b.registry, four.record())
	if err := a.reconcile(t.Context(), GatewayID{2}); err != nil {
		t.Fatal(err)
	}
	for name, g := range map[string]*registry{"opener": a.registry, "other side": b.registry} {
		if got := g.book.Len(); got != 3 {
			t.Errorf("the %s has %d records, want 3", name, got)
		}
		if r, _ := g.book.Get(four.id); r == nil || r.Sequence != four.last {
			t.Errorf("the %s has %v of four, want sequence %d", name, r, four.last)
		}
	}
}

func TestPeerThatClaimsToHaveNothingGetsAllTwiceAndThenWaits(t *testing.T) {
	o := newOffice(t)
	e := newEntropy(o.registry(new(notes)))
	o.mustOffer(e.registry, o.newMember("two", "10.2.0.0/16").record())
	known := true
	e.knows = func(GatewayID) bool { return known }
	peer, total := GatewayID{1}, 0
	for range 200 {
		total += e.allowance(peer, 1)
	}
	if want := 2*e.registry.book.Len() + drawnAtOnce; total < want || total > want+1 {
		t.Errorf("%d records at once, want %d", total, want)
	}
	e.forget(peer)
	if e.allowance(peer, 1) != 1 {
		t.Error("a gateway that is back gets nothing")
	}
	known = false
	if e.allowance(peer, 1) != 0 {
		t.Error("a gateway that is gone gets records")
	}
}

func TestExchangeEndsWhereTheOtherSideTalksNonsense(t *testing.T) {
	o := newOffice(t)
	e := newEntropy(o.registry(new(notes)))
	for name, answer := range map[string]func(net.Conn){
		"nothing":     func(net.Conn) {},
		"wrong order": func(c net.Conn) { _ = e.newExchange(GatewayID{}, c).send(entropyWant, nil) },
	} {
		e.dial = pipe(t, func(c net.Conn) { _, _ = e.newExchange(GatewayID{}, c).receive(entropySummary); answer(c) })
		if err := e.reconcile(context.Background(), GatewayID{1}); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
	if _, err := decodeDigest(make([]byte, digestEntrySize+1)); err == nil {
		t.Error("digest with a part of an entry was read")
	}
	entry := record.DigestEntry{ID: GatewayID{7}, Order: record.Order{Generation: 2, Sequence: 3}}
	if back, err := decodeDigest(encodeDigest([]record.DigestEntry{entry})); err != nil || len(back) != 1 || back[0] != entry {
		t.Errorf("digest there and back: %v, %v", back, err)
	}
}

func TestRevocationsBeyondOneMessageArriveInPieces(t *testing.T) {
	o := newOffice(t)
	a, b := newExchangers(t, o)
	authority, err := loadAuthority(o.store, o.root)
	for _, name := range []string{"a", "b"} {
		d, unsigned := Organisation{Name: name, Ranges: prefixes("10.0.0.0/8")}.terms(publicOf(o.key), 0, o.now).Sign(o.self.mesh, authority)
		for n := range uint64(500) {
			raw, bad := trust.Revocation{Kind: trust.RevokeIdentity, Target: make([]byte, 32), KeepUntil: o.now, Delegation: d, Number: n + 1}.Sign(o.self.mesh, o.key)
			_, refused := a.registry.revocations.Add(raw, time.Time{})
			err = errors.Join(err, unsigned, bad, refused)
		}
	}
	rounds := 0
	for ; err == nil && rounds < 50 && len(b.registry.revocations.Raw()) < 1000; rounds++ {
		err = a.reconcile(t.Context(), GatewayID{2})
	}
	if err != nil || rounds < 2 || rounds == 50 {
		t.Errorf("after %d exchanges: %v", rounds, err)
	}
}
