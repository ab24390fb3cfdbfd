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

func TestIdlePeersThatWaitForTheirTurnAreNotPolled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, d := peerstest.New(), &idleDevice{stats: make(map[trust.ExchangeKey]wgdev.PeerStats)}
		for l.Self.ID[0] >= 0x80 { // this side initiates with most peers
			l = peerstest.New()
		}
		var waiting trust.GatewayID
		for n := 0; len(d.stats) < 2*burst; n++ {
			if g := l.CA.Gateway(fmt.Sprint("gw-", n), "site"); l.Self.ID.Compare(g.ID) < 0 {
				r := l.Add(g.Record(func(r *record.Record) { r.Capabilities = current }))
				l.SetPath(r.ID, "192.0.2.9:17946", true)
				waiting, d.stats[r.WireGuard] = r.ID, wgdev.PeerStats{LastHandshake: time.Now()}
			}
		}
		s := New(Config{Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, API: peerapitest.Network{}.Add(t.Context(), l.Self, l.Report, nil), Device: d})
		go func() { _ = s.Run(t.Context()) }()
		time.Sleep(10 * time.Minute) // virtual
		if got := d.reads.Swap(0); got > 15 {
			t.Errorf("the counters were read %d times in ten minutes, want once for each turn", got)
		}
		s.Used(waiting)
		time.Sleep(activeFor) // virtual
		if got := d.reads.Load(); got < 5 {
			t.Errorf("the counters were read %d times after a packet", got)
		}
	})
}
