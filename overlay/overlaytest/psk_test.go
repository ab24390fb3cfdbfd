package overlaytest

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// streamless loses the datagrams of streams while told to; probes and WireGuard pass.
type streamless struct {
	net.PacketConn
	losing *atomic.Bool
}

func (c streamless) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		n, from, err := c.PacketConn.ReadFrom(b)
		if err != nil || n == 0 || b[0] != 0xB0 || !c.losing.Load() {
			return n, from, err
		}
	}
}

// docs/security.md: where streams are dropped, packets go on without the secret. That must hold
// at whatever moment the streams end, also between the two sides taking the secret.
func TestPacketsGoOnWhereStreamsEnd(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for name, sides := range map[string]uint64{"after one side has the secret": 1, "after both have it": 2} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var losing atomic.Bool
				w := NewWorld(t, WorldOptions{
					Gateways: 2, Carrier: WireGuard, Network: Options{Link: Link{Delay: 20 * time.Millisecond}},
					Configure: func(_ *Gateway, c *core.Config) {
						listen := c.ListenPacket
						c.ListenPacket = func(ctx context.Context, port uint16) (net.PacketConn, error) {
							conn, err := listen(ctx, port)
							return streamless{conn, &losing}, err
						}
					},
				})
				defer w.Close()
				w.StartAll()
				agreed := func() (n uint64) {
					for _, g := range w.Gateways() {
						n += g.Mesh().Status().Counters["quantum.agreed"]
					}
					return n
				}
				for agreed() < sides {
					time.Sleep(5 * time.Millisecond) // virtual
				}
				losing.Store(true)
				for minute := range 10 {
					before := w.Arrived()
					time.Sleep(time.Minute) // virtual
					if w.Arrived() == before {
						s := w.Gateway(0).Mesh().Status()
						t.Errorf("minute %d: no packet arrived; the peer is %q, warnings %q", minute+1, s.Peers[0].State, s.Warnings)
					}
				}
			})
		})
	}
}
