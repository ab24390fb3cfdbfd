package overlaytest

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// modemConn is a socket in a network in which one gateway has a modem that drops large datagrams.
type modemConn struct {
	net.PacketConn
	gateway int
	modem   *atomic.Pointer[modem]
}

type modem struct {
	gateway           int
	largest           int
	inbound, outbound bool
}

func (c modemConn) WriteTo(b []byte, to net.Addr) (int, error) {
	if m := c.modem.Load(); m != nil && len(b) > m.largest {
		arrives := to.(*net.UDPAddr).AddrPort().Addr().Unmap() == Underlay(m.gateway)
		if (m.inbound && arrives) || (m.outbound && c.gateway == m.gateway) {
			return len(b), nil
		}
	}
	return c.PacketConn.WriteTo(b, to)
}

// sendLarge sends a full-size packet between every two gateways.
func (w *pathWorld) sendLarge() {
	for _, from := range w.Gateways() {
		for _, to := range w.Gateways() {
			if from != to {
				p := append(packet(from.Prefixes[0], to.Prefixes[0], from.Index, to.Index), make([]byte, 1300)...)
				binary.BigEndian.PutUint16(p[2:], uint16(len(p)))
				from.device().Inject(p)
			}
		}
	}
}

func TestNoPeerIsUpBehindAModemThatDropsLargeDatagrams(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for seed := range uint64(6) {
		random := rand.New(rand.NewPCG(seed, 0))
		gateways := 2 + int(seed%2) // the third gateway gets a relay, whose paths share the modem
		fault := modem{gateway: gateways - 1, largest: 300 + random.IntN(750), inbound: seed%3 != 0, outbound: seed%3 != 1}
		t.Run(fmt.Sprintf("%d gateways, %+v", gateways, fault), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testModem(t, gateways, fault) })
		})
	}
}

func testModem(t *testing.T, gateways int, fault modem) {
	var current atomic.Pointer[modem]
	w := &pathWorld{t: t}
	w.World = NewWorld(t, WorldOptions{
		Gateways: gateways, Carrier: Model, Network: Options{Link: shortLink, Seed: 1},
		Configure: func(g *Gateway, c *core.Config) {
			listen := c.ListenPacket
			c.ListenPacket = func(ctx context.Context, port uint16) (net.PacketConn, error) {
				conn, err := listen(ctx, port)
				return modemConn{conn, g.Index, &current}, err
			}
		},
	})
	defer w.Stop() // the invariants know no modems
	w.StartAll()
	w.MustConverge(time.Minute)
	allAre := func(state core.PeerState) func() bool {
		return func() bool {
			w.sendLarge()
			for other := range fault.gateway {
				if w.peer(other, fault.gateway).State != state || w.peer(fault.gateway, other).State != state {
					return false
				}
			}
			return true
		}
	}
	w.holds(20*time.Second, "up", allAre(core.PeerUp))
	current.Store(&fault)
	w.await(30*time.Second, "unreachable at both ends", allAre(core.PeerUnreachable))
	time.Sleep(15 * time.Second) // virtual: the gateways try the other paths
	w.holds(3*time.Minute, "unreachable at both ends", allAre(core.PeerUnreachable))
	if !w.warns(0, "large datagrams") || !w.warns(fault.gateway, "large datagrams") {
		t.Error("want a warning at both ends")
	}
	if gateways == 3 && w.peer(0, 1).State != core.PeerUp {
		t.Error("the tunnel between the other gateways is not up")
	}
	current.Store(nil)
	w.await(time.Minute, "up again", allAre(core.PeerUp))
}

func TestOutageIsNoBlackHole(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	inPathWorld(t, 2, func(t *testing.T, w *pathWorld) {
		random := rand.New(rand.NewPCG(1, 0))
		for range 100 {
			w.sendLarge()
			w.filter.Store(&filter{pairs: [][2]int{{0, 1}, {1, 0}}, loss: []uint32{0, 0, 2, 11}[random.IntN(4)]})
			time.Sleep(time.Duration(random.IntN(2000)) * time.Millisecond) // virtual
		}
		if n := w.Gateway(0).Mesh().Status().Counters["path.blocked"]; n != 0 {
			t.Errorf("the path was blocked %d times", n)
		}
	})
}
