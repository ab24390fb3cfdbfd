package path

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func TestSilentAddressIsProbedFromASecondPortOnlyIfItHasAnswered(t *testing.T) {
	t.Parallel()
	for source, want := range map[Source]bool{Validated: true, Record: false} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			a, peer := n.add(1, Config{SecondPort: via.SecondPort}, "192.0.2.1:51820"), gatewayID(2)
			at := netip.MustParseAddrPort("198.51.100.1:51820")
			probes := 0
			n.sends = func(_ *host, _ trust.GatewayID, addr string) {
				if addr == via.SecondPort(peer, at).Name().String() {
					probes++
				}
			}
			sent := func(d time.Duration) int {
				pass(d)
				n.mu.Lock()
				defer n.mu.Unlock()
				return probes
			}
			n.run(a)
			a.prober.SetPeer(peer, []Candidate{{via.Direct(at), source}})
			if got := sent(stuckAfter - time.Second); got != 0 {
				t.Errorf("%v: %d probes at once", source, got)
			}
			if got := sent(10 * time.Second); (got > 0) != want {
				t.Errorf("%v: %d probes", source, got)
			}
			turns := int(time.Hour / fastRetry)
			if got := sent(time.Hour); got > turns+10 || (got >= turns) != want {
				t.Errorf("%v: %d probes in an hour, which has %d retry intervals", source, got, turns)
			}
		})
	}
}
