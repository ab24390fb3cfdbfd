package stream

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

func TestAuthenticatedHandshakesCountByMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const attempts = 100
		source := netip.MustParseAddr("203.0.113.9")
		handshakes := func(members int) (n int) {
			l := newLimiter(20)
			for ; n < attempts && l.take(l.bucket(source), handshakePackets); n++ {
				l.chargeMember(source, trust.GatewayID{byte(n % members)})
			}
			return n
		}
		if got := handshakes(attempts); got != attempts {
			t.Errorf("%d of %d members at one address completed a handshake", got, attempts)
		}
		if got := handshakes(1); got > 14 {
			t.Errorf("one member completed %d handshakes at once, want at most the bursts of the member and of its address", got)
		}
	})
}
