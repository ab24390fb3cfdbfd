package overlaytest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestIdlePairIsUpWithoutAHandshakeAndPassesItsFirstPacket(t *testing.T) {
	testwait.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const oneWay = 40 * time.Millisecond
		w := NewWorld(t, WorldOptions{Gateways: 4, Carrier: WireGuard, Quiet: true, Network: Options{Link: Link{Delay: oneWay}}})
		defer w.Close()
		idle := func(when string) {
			t.Helper()
			w.MustConverge(time.Minute)
			time.Sleep(time.Minute) // virtual
			for _, g := range w.Gateways() {
				for _, p := range g.mesh.Status().Peers {
					if p.State != core.PeerUp || p.TxBytes > 0 {
						t.Errorf("%s: %s has sent %d bytes to %s, which is %s", when, g.Name, p.TxBytes, p.Gateway, p.State)
					}
				}
			}
		}
		w.StartAll()
		idle("after the start")
		w.Gateway(3).Crash()
		w.StartAll()
		idle("after a restart")
		for number := range uint16(2) { // The second packet follows the end of the first session.
			for i := range w.Gateways() {
				w.Send(i, (i+1)%4, 1+number)
			}
			time.Sleep(3 * oneWay) // virtual: the handshake, and the packet itself
			synctest.Wait()
			for i, g := range w.Gateways() {
				if w.Received(i, (i+1)%4) != 1+number {
					t.Errorf("packet %d of %s has not arrived after one and a half round trips", 1+number, g.Name)
				}
				for _, p := range g.mesh.Status().Peers {
					if !p.LastHandshake.IsZero() && !p.PostQuantum {
						t.Errorf("the session of %s with %s has no post-quantum key", g.Name, p.Gateway)
					}
				}
			}
			time.Sleep(10 * time.Minute) // virtual
		}
	})
}
