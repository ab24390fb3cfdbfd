package replicate

import (
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// newPair returns two gateways of one mesh that know each other. The streams of a lead to b.
func newPair() (ca *statetest.CA, a, b *AntiEntropy) {
	one := peerstest.New()
	two := peerstest.Open(one.CA, one.CA.Gateway("gw-five", "five"))
	first, second := one.Gateway.Record(), two.Gateway.Record()
	statetest.Must(one.Registry.PutOwn(first))
	statetest.Must(two.Registry.PutOwn(second))
	one.Add(second)
	two.Add(first)
	b = NewAntiEntropy(newConfig(two, nil))
	return one.CA, NewAntiEntropy(newConfig(one, func(_ trust.GatewayID, c net.Conn) { b.Serve(one.Self.ID, c) })), b
}

func newConfig(l *peerstest.Local, streams peerapitest.Pipe) Config {
	return Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, Streams: streams,
		Revocations: l.Revocations, Signers: l.Signers,
	}
}

func TestExchangeMakesBothSidesEqual(t *testing.T) {
	ca, a, b := newPair()
	two, three, four := ca.Gateway("gw-two", "two", "10.2.0.0/16"), ca.Gateway("gw-three", "three", "10.3.0.0/16"), ca.Gateway("gw-four", "four", "10.4.0.0/16")
	offer := func(e *AntiEntropy, g *statetest.Gateway) {
		statetest.Must(e.cfg.Registry.Offer(g.Record(), peers.FromGossip))
	}
	offer(a, two)
	offer(b, three)
	offer(a, four)
	offer(b, four)
	if err := a.Sync(t.Context(), b.cfg.Self.ID); err != nil {
		t.Fatal(err)
	}
	for name, g := range map[string]Registry{"initiator": a.cfg.Registry, "responder": b.cfg.Registry} {
		if got := len(g.All()); got != 5 {
			t.Errorf("the %s has %d records, want 5", name, got)
		}
		if r, _ := g.Get(four.ID); r == nil || r.Sequence != four.Sequence {
			t.Errorf("the %s has %v of four, want sequence %d", name, r, four.Sequence)
		}
	}
}

func TestDeliverReturnsWhenThePeerHasTheOwnRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		one := peerstest.New()
		two := peerstest.Open(one.CA, one.CA.Gateway("gw-two", "two"))
		statetest.Must(one.Registry.PutOwn(one.Gateway.Record()))
		responder := NewAntiEntropy(newConfig(two, nil))
		e := NewAntiEntropy(newConfig(one, func(_ trust.GatewayID, c net.Conn) { responder.Serve(one.Self.ID, c) }))
		if err := e.Deliver(t.Context(), two.Self.ID); err == nil {
			t.Error("success, although a gateway that is no peer is sent no records")
		}
		one.Add(two.Gateway.Record())
		err := e.Deliver(t.Context(), two.Self.ID)
		if _, has := two.Registry.Get(one.Self.ID); err != nil || !has {
			t.Errorf("got %v, and the peer has the record: %v", err, has)
		}
	})
}

func TestPeerThatClaimsToHaveNothingGetsAllTwiceAndThenWaits(t *testing.T) {
	l := peerstest.New()
	e, peer, total := NewAntiEntropy(newConfig(l, nil)), l.Add(l.CA.Gateway("gw-two", "two", "10.2.0.0/16").Record()).ID, 0
	for range 200 {
		total += e.takeQuota(peer, 1)
	}
	if want := 2*l.Registry.Len() + quotaExtra; total < want || total > want+1 {
		t.Errorf("%d records at once, want %d", total, want)
	}
	e.Forget(peer)
	if e.takeQuota(peer, 1) != 1 {
		t.Error("a gateway that is back gets nothing")
	}
	l.Table.Remove(peer)
	if e.takeQuota(peer, 1) != 0 {
		t.Error("a gateway that is gone gets records")
	}
}

func TestExchangeFailsOnAProtocolViolation(t *testing.T) {
	l := peerstest.New()
	responder := NewAntiEntropy(newConfig(l, nil))
	for name, answer := range map[string]func(*exchange){
		"nothing":     func(*exchange) {},
		"wrong order": func(x *exchange) { _ = x.send(kindWant, nil) },
	} {
		e := NewAntiEntropy(newConfig(l, func(_ trust.GatewayID, c net.Conn) {
			x := responder.newExchange(trust.GatewayID{}, c, responder.view)
			_, _ = x.receive(kindSummary)
			answer(x)
		}))
		if err := e.Sync(t.Context(), trust.GatewayID{1}); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
	if _, err := decodeDigest(make([]byte, digestEntrySize+1)); err == nil {
		t.Error("a digest with a truncated entry was accepted")
	}
	entry := record.DigestEntry{ID: trust.GatewayID{7}, Order: record.Order{Generation: 2, Sequence: 3}}
	if back, err := decodeDigest(encodeDigest([]record.DigestEntry{entry})); err != nil || len(back) != 1 || back[0] != entry {
		t.Errorf("digest round trip: %v, %v", back, err)
	}
}

func TestRevocationsBeyondOneMessageTakeSeveralExchanges(t *testing.T) {
	ca, a, b := newPair()
	var raws [][]byte
	for _, name := range []string{"a", "b"} {
		terms := *ca.Delegation
		terms.Kind, terms.Organisation, terms.Number = trust.KindOrganisation, name, trust.NumberOf(name)
		terms.Ranges = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		d := statetest.Must(terms.Sign(ca.Root.ID(), ca.Authority))
		for n := range uint64(500) {
			v := trust.Revocation{Kind: trust.RevokeIdentity, Target: make([]byte, 32), KeepUntil: time.Now().Add(time.Hour), Delegation: d, Number: n + 1}
			raws = append(raws, statetest.Must(v.Sign(ca.Root.ID(), ca.Issuing)))
		}
	}
	rounds, err := 0, a.cfg.Revocations.Merge(raws)
	for ; err == nil && rounds < 50 && len(b.cfg.Revocations.All()) < 1000; rounds++ {
		err = a.Sync(t.Context(), b.cfg.Self.ID)
	}
	if err != nil || rounds < 2 || rounds == 50 {
		t.Errorf("after %d exchanges: %v", rounds, err)
	}
}

func TestPeerIsSentOnlyTheBucketsOfRevocationsThatDiffer(t *testing.T) {
	ca, a, b := newPair()
	var raws [][]byte
	for n := range uint64(200) {
		v := trust.Revocation{Kind: trust.RevokeIdentity, Target: make([]byte, 32), KeepUntil: time.Now().Add(time.Hour), Delegation: ca.Delegation, Number: n + 1}
		raws = append(raws, statetest.Must(v.Sign(ca.Root.ID(), ca.Issuing)))
	}
	statetest.Must(a.cfg.Revocations.Store(raws[1:]))
	statetest.Must(b.cfg.Revocations.Store(raws[:len(raws)-1]))
	var traffic atomic.Int64
	a.cfg.Streams = peerapitest.Pipe(func(_ trust.GatewayID, c net.Conn) { b.Serve(a.cfg.Self.ID, countingConn{c, &traffic}) })
	if err := a.Sync(t.Context(), b.cfg.Self.ID); err != nil || a.cfg.Revocations.Summary() != b.cfg.Revocations.Summary() {
		t.Errorf("the revocations differ after an exchange: %v", err)
	}
	if sent, all := traffic.Load(), len(raws)*len(raws[0]); sent > int64(all/4) {
		t.Errorf("the responder sent %d bytes for one revocation; all have %d", sent, all)
	}
}

type countingConn struct {
	net.Conn
	written *atomic.Int64
}

func (c countingConn) Write(b []byte) (int, error) {
	c.written.Add(int64(len(b)))
	return c.Conn.Write(b)
}

func TestCrowdedSeedSendsEachPeerAPart(t *testing.T) {
	ca, a, seed := newPair()
	for n := range 3 * crowdRecords {
		statetest.Must(seed.cfg.Registry.Offer(ca.Gateway(fmt.Sprint("gw-", n), "site").Record(), peers.FromDisk))
	}
	for _, step := range []struct{ others, want int }{{crowdAbove, 2 + crowdRecords}, {-crowdAbove, 2 + 3*crowdRecords}} {
		seed.serving.Add(int32(step.others))
		if err := a.Sync(t.Context(), seed.cfg.Self.ID); err != nil || a.cfg.Registry.Size() != step.want {
			t.Errorf("got %d records and %v, want %d records", a.cfg.Registry.Size(), err, step.want)
		}
	}
}
