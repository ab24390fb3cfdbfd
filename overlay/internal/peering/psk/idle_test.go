package psk

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
)

// idleDevice has peers that completed a handshake and sent nothing. It counts the calls of Stats.
type idleDevice struct {
	wgdev.Presharer
	stats map[trust.ExchangeKey]wgdev.PeerStats
	reads atomic.Int64
}

func (d *idleDevice) Stats() map[trust.ExchangeKey]wgdev.PeerStats { d.reads.Add(1); return d.stats }

// paths says whether all peers are slow.
type paths struct{ slow atomic.Bool }

func (p *paths) Path(trust.GatewayID) (path.Path, bool) { return path.Path{Slow: p.slow.Load()}, true }

// runWithIdlePeers runs a Service with 2×burst idle peers, with which every negotiation fails.
func runWithIdlePeers(t *testing.T) (s *Service, d *idleDevice, ids []trust.GatewayID) {
	l := peerstest.New()
	for l.Self.ID[0] >= 0x80 { // this side initiates with most peers
		l = peerstest.New()
	}
	d = &idleDevice{stats: make(map[trust.ExchangeKey]wgdev.PeerStats)}
	for n := 0; len(ids) < 2*burst; n++ {
		if g := l.CA.Gateway(fmt.Sprint("gw-", n), "site"); l.Self.ID.Compare(g.ID) < 0 {
			r := l.Add(g.Record(func(r *record.Record) { r.Capabilities = record.Preshares }))
			l.SetPath(r.ID, "192.0.2.9:17946", true)
			ids = append(ids, r.ID)
			d.stats[r.WireGuard] = wgdev.PeerStats{LastHandshake: time.Now()}
		}
	}
	api := peerapitest.Network{}.Add(t.Context(), l.Self, l.Report, nil)
	s = New(Config{Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, API: api, Paths: new(paths), Device: d})
	go func() { _ = s.Run(t.Context()) }()
	return s, d, ids
}

func TestEveryIdlePeerGetsItsTurnWhileOthersKeepFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _, ids := runWithIdlePeers(t)
		time.Sleep((burst + 1) * idleInterval) // virtual
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, id := range ids {
			if s.peerLocked(id).failures == 0 {
				t.Errorf("no negotiation with %s has begun", id.Short())
			}
		}
	})
}

func TestNegotiationsWithIdlePeersAreSpreadOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _, ids := runWithIdlePeers(t)
		gap := time.Duration(len(ids)) * idleSpread
		for before := uint64(0); before < burst; {
			time.Sleep(gap) // virtual
			synctest.Wait()
			begun := s.cfg.Report.Counters()["quantum.failed"]
			if begun > before+1 {
				t.Fatalf("%d negotiations within %v", begun-before, gap)
			}
			before = begun
		}
	})
}

func TestIdlePeersThatWaitForTheirTurnAreNotPolled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, d, ids := runWithIdlePeers(t)
		time.Sleep(burst * idleInterval / 2) // virtual: the first burst of negotiations
		d.reads.Store(0)
		time.Sleep(10 * time.Minute) // virtual
		if got := d.reads.Swap(0); got > 15 {
			t.Errorf("the counters were read %d times in ten minutes, want once for each turn", got)
		}
		s.Used(ids[0])
		time.Sleep(activeFor) // virtual
		if got := d.reads.Load(); got < 5 {
			t.Errorf("the counters were read %d times after a packet", got)
		}
	})
}

func TestIdlePeerGetsNoNegotiationWhileItIsSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _, _ := runWithIdlePeers(t)
		for _, slow := range []bool{true, false} {
			s.cfg.Paths.(*paths).slow.Store(slow)
			time.Sleep(idleInterval) // virtual
			if begun := s.cfg.Report.Counters()["quantum.failed"]; (begun == 0) != slow {
				t.Errorf("slow: %t; %d negotiations have begun", slow, begun)
			}
		}
	})
}
