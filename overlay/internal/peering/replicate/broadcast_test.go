package replicate

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// recorder is gossip and prober.
type recorder struct{ calls *peerstest.Calls }

func (r recorder) Broadcast(b []byte, _ string) error {
	r.calls.Add(map[bool]string{true: "suspicion", false: "record"}[b[0] == byte(wire.Suspicion)])
	return nil
}
func (recorder) Fetch(trust.GatewayID, record.Notice)        {}
func (recorder) Sync(context.Context, trust.GatewayID) error { return nil }
func (recorder) Synced() bool                                { return true }
func (recorder) Members() []trust.GatewayID                  { return nil }
func (r recorder) Join([]trust.GatewayID)                    { r.calls.Add("join") }
func (recorder) Path(trust.GatewayID) (path.Path, bool)      { return path.Path{}, false }
func (r recorder) OnStandbyReport(trust.GatewayID)           { r.calls.Add("standby report") }
func (r recorder) ProbeAll(trust.GatewayID)                  { r.calls.Add("probe all") }
func (r recorder) OnSuspicion(trust.GatewayID)               { r.calls.Add("probe") }

// newBroadcaster returns a gateway with one peer, which has not answered yet.
func newBroadcaster() (_ *Broadcaster, _ *peerstest.Local, peer trust.GatewayID, _ *peerstest.Calls) {
	l, calls := peerstest.New(), new(peerstest.Calls)
	cfg := newConfig(l, nil)
	cfg.Gossip, cfg.Prober, cfg.Exchanges = recorder{calls}, recorder{calls}, recorder{calls}
	return NewBroadcaster(cfg), l, l.Add(l.CA.Gateway("gw-two", "two", "10.2.0.0/16").Record()).ID, calls
}

func TestSuspicionIsProbedAndForwardedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, l, two, calls := newBroadcaster()
		suspicion := statetest.Must(trust.EncodeSuspicion(two))
		b.Receive(trust.GatewayID{}, suspicion)
		calls.Want(t, "about a peer that is down here too")
		l.SetPath(two, "192.0.2.9:17946", true)
		b.Receive(trust.GatewayID{}, suspicion)
		calls.Want(t, "about a peer that is alive here", "probe", "suspicion")
		b.Receive(trust.GatewayID{}, suspicion)
		calls.Want(t, "a moment later")

		b.Receive(trust.GatewayID{}, suspicion[:len(suspicion)-1])
		if counters := l.Report.Counters(); counters["suspicion.format"] != 1 {
			t.Errorf("truncated suspicion: counters %v", counters)
		}
	})
}

func TestGatewayThatSendsASupersededRecordOfItsOwnGetsTheCurrentOne(t *testing.T) {
	b, l, other, calls := newBroadcaster()
	g := l.CA.Gateway("gw-three", "three", "10.3.0.0/16")
	old := l.Add(g.Record())
	current := l.Add(g.Record())
	b.Receive(other, old.Raw)
	b.Receive(old.ID, current.Raw)
	calls.Want(t, "a forwarded record, and the current record")
	b.Receive(old.ID, old.Raw)
	calls.Want(t, "a superseded record", "record")
}

func TestFirstToDetectAFailureBroadcastsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _, two, calls := newBroadcaster()
		b.SendSuspicion(two)
		calls.Want(t, "down", "suspicion")
		b.SendSuspicion(two)
		calls.Want(t, "still down")
	})
}

func TestStandbyReportCountsOnlyFromTheSameSiteAndFirstHand(t *testing.T) {
	b, l, two, calls := newBroadcaster()
	standby := l.Add(l.CA.Gateway("gw-standby", "two").Record()).ID
	foreign := l.Add(l.CA.Gateway("gw-three", "three").Record()).ID
	for name, ids := range map[string][2]trust.GatewayID{"forwarded": {foreign, standby}, "another site": {foreign, foreign}} {
		b.Receive(ids[0], statetest.Must(trust.EncodeStandbyReport(two, ids[1])))
		calls.Want(t, name)
	}
	b.Receive(standby, statetest.Must(trust.EncodeStandbyReport(two, standby)))
	calls.Want(t, "from the standby", "standby report")
}

func TestRecordsAndRevocationsFromGossipReachTheRegistry(t *testing.T) {
	b, l, two, _ := newBroadcaster()
	three := l.CA.Gateway("gw-three", "three")
	b.Receive(two, three.Record())
	b.Receive(two, l.CA.Revoke(three, time.Now().AddDate(1, 0, 0)))
	if _, has := l.Registry.Get(three.ID); !has || !l.Revocations.Revoked(three.Chain) {
		t.Errorf("has the record: %v, revoked: %v", has, l.Revocations.Revoked(three.Chain))
	}
}

func TestOnlyRecordsFromCatchingUpAreRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, l, two, calls := newBroadcaster()
		r, _ := l.Registry.Get(two)
		for from, want := range map[peers.Source]int{peers.FromAntiEntropy: bulkBurst, peers.FromGossip: 2 * bulkBurst} {
			for range 2 * bulkBurst {
				b.ForwardRecord(r, from)
			}
			if got := len(calls.Take()); got != want {
				t.Errorf("from %s: %d forwarded, want %d", from, got, want)
			}
		}
	})
}

func TestLeafIsUnknownToMemberlistAndItsSuspicionsAreDropped(t *testing.T) {
	b, l, two, calls := newBroadcaster()
	l.SetPath(two, "192.0.2.9:17946", true)
	g := l.CA.Gateway("app-1", "app")
	g.Renew(func(c *trust.Certificate) { c.Ephemeral, c.Leaf = true, true })
	leaf := l.Add(g.Record())
	l.Registry.Activate(leaf)
	b.Receive(leaf.ID, statetest.Must(trust.EncodeSuspicion(two)))
	b.SendRecord(leaf)
	b.SendSuspicion(leaf.ID)
	calls.Want(t, "gossip from and about a leaf")
	if _, known := (Crowd{l.Registry, l.Table}).Addr(leaf.ID); known {
		t.Error("memberlist accepts messages from and about a leaf")
	}
}

// slowPaths is a prober whose peers are all slow.
type slowPaths struct{ recorder }

func (slowPaths) Path(trust.GatewayID) (path.Path, bool) { return path.Path{Slow: true}, true }

func TestPeerThatMemberlistLacksIsJoinedInTheSecondPassUnlessItIsSlow(t *testing.T) {
	for _, slow := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			b, l, two, calls := newBroadcaster()
			if slow {
				b.cfg.Prober = slowPaths{recorder{calls}}
			}
			l.SetPath(two, "192.0.2.9:17946", true)
			var passes memberPasses
			passes.recorder = recorder{calls}
			b.cfg.Gossip = &passes
			go func() { _ = b.Run(t.Context()) }()
			time.Sleep(time.Minute) // virtual
			synctest.Wait()
			want := int(passes.count.Load()) - 1
			if slow {
				want = 0
			}
			if got := len(calls.Take()); got != want {
				t.Errorf("slow: %t; %d joins in %d passes", slow, got, passes.count.Load())
			}
		})
	}
}

// memberPasses is a gossip that counts how often its members are read.
type memberPasses struct {
	recorder
	count atomic.Int64
}

func (m *memberPasses) Members() []trust.GatewayID {
	m.count.Add(1)
	return nil
}
