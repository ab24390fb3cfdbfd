package health

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
)

// answeringPeer is a prober whose peer answers every probe at once.
type answeringPeer struct {
	*path.Prober
	reply func()
}

func (p *answeringPeer) ProbeCurrent(trust.GatewayID) { p.reply() }

func TestTunnelIsOneWayWhileThePeerKeepsReportingIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		id := trust.GatewayID{1}
		peer := new(answeringPeer)
		m := New(Config{Prober: peer})
		go m.runRechecks(t.Context())
		noTunnel := true
		probes := 0
		peer.reply = func() {
			probes++
			m.Replied(id, noTunnel)
		}
		expect := func(when string, oneWay bool, wantProbes int) {
			t.Helper()
			synctest.Wait()
			if got := m.Tunnel(id); got.OneWay != oneWay || got.Works() == oneWay || probes != wantProbes {
				t.Fatalf("%s: %+v after %d probes, want one-way %v after %d", when, got, probes, oneWay, wantProbes)
			}
		}

		m.Replied(id, true)
		time.Sleep(time.Minute) // virtual
		expect("the first reply of an idle peer", false, 0)
		m.Replied(id, false)

		m.Used(id)
		m.Replied(id, true)
		expect("the first reply", false, 0)
		m.Replied(id, false)
		time.Sleep(time.Minute) // virtual
		expect("an ordinary first contact", false, 0)

		m.Replied(id, true)
		time.Sleep(recheckAfter) // virtual
		expect("the second report", true, 1)
		time.Sleep(time.Minute) // virtual
		expect("a silent peer", true, 1)

		noTunnel = false
		m.Probed(id)
		time.Sleep(recheckAfter) // virtual
		expect("the peer's own probe", false, 2)
		m.Probed(id)
		time.Sleep(time.Minute) // virtual
		expect("a working tunnel", false, 2)
	})
}

// Two gateways that lack each other in their devices answer each recheck with the flag, and with a recheck of their own.
func TestRechecksOfALastingReportBackOff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		id := trust.GatewayID{1}
		peer := new(answeringPeer)
		m := New(Config{Prober: peer})
		go m.runRechecks(t.Context())
		var probes atomic.Int32
		peer.reply = func() {
			probes.Add(1)
			m.Replied(id, true)
			m.Probed(id)
		}
		m.Used(id)
		m.Replied(id, true)
		time.Sleep(time.Minute) // virtual
		if n := probes.Load(); n < 6 || n > 12 {
			t.Errorf("%d rechecks in a minute, want about one in %v", n, maxRecheckPause)
		}
	})
}
