package overlaytest

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// countedConn counts the bytes of both directions, with the headers of IPv4 and UDP.
type countedConn struct {
	net.PacketConn
	bytes *atomic.Int64
}

const udpHeaders = 28

func (c countedConn) WriteTo(b []byte, to net.Addr) (int, error) {
	c.bytes.Add(int64(len(b) + udpHeaders))
	return c.PacketConn.WriteTo(b, to)
}

func (c countedConn) ReadFrom(b []byte) (int, net.Addr, error) {
	n, from, err := c.PacketConn.ReadFrom(b)
	c.bytes.Add(int64(n + udpHeaders))
	return n, from, err
}

// meteredWorld has some metered gateways, and counts the traffic of the first of them.
type meteredWorld struct {
	*pathWorld
	bytes atomic.Int64
}

func inMeteredWorld(t *testing.T, o WorldOptions, metered []int, test func(*testing.T, *meteredWorld)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &meteredWorld{pathWorld: &pathWorld{t: t}}
		o.Network = Options{Link: Link{Delay: 20 * time.Millisecond}, Seed: 1}
		o.Configure = func(g *Gateway, c *core.Config) {
			c.Metered = slices.Contains(metered, g.Index)
			if listen := c.ListenPacket; g.Index == metered[0] {
				c.ListenPacket = func(ctx context.Context, port uint16) (net.PacketConn, error) {
					conn, err := listen(ctx, port)
					return countedConn{conn, &w.bytes}, err
				}
			}
		}
		w.World = NewWorld(t, o)
		defer w.Close() // fails if a working path was taken for dead
		w.StartAll()
		w.MustConverge(time.Minute)
		test(t, w)
	})
}

func TestIdleMeteredGatewayUsesLessThan20MBADay(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	home := []NATOptions{{Timeout: 30 * time.Second}}
	symmetric := []NATOptions{{Timeout: 30 * time.Second, Mapping: AddressAndPortDependent, Ports: ChangePorts}}
	for name, row := range map[string]struct {
		world   WorldOptions
		metered []int
		crashed int // 0: none
	}{
		"behind a NAT":     {world: WorldOptions{Gateways: 3, Behind: map[int][]NATOptions{2: home}}, metered: []int{2}},
		"relayed":          {world: WorldOptions{Gateways: 3, Behind: map[int][]NATOptions{1: symmetric, 2: symmetric}}, metered: []int{2}},
		"standby":          {world: WorldOptions{Gateways: 3, Pairs: 1}, metered: []int{2}},
		"beside a pair":    {world: WorldOptions{Gateways: 4, Pairs: 1}, metered: []int{2}},
		"all metered":      {world: WorldOptions{Gateways: 3}, metered: []int{0, 1, 2}},
		"with a peer down": {world: WorldOptions{Gateways: 3}, metered: []int{2}, crashed: 1},
		"in a mesh of six": {world: WorldOptions{Gateways: 6}, metered: []int{2}},
	} {
		t.Run(name, func(t *testing.T) {
			inMeteredWorld(t, row.world, row.metered, func(t *testing.T, w *meteredWorld) {
				if row.crashed > 0 {
					w.Gateway(row.crashed).Crash()
				}
				const window = 5 * time.Minute
				time.Sleep(3 * time.Minute) // virtual
				w.bytes.Store(0)
				time.Sleep(window) // virtual
				mb := float64(w.bytes.Load()) * float64(24*time.Hour/window) / 1e6
				if t.Logf("%.1f MB a day", mb); mb > 20 {
					t.Error("want 20 at most")
				}
				if err := w.Converged(); err != nil {
					t.Error(err)
				}
				if !w.Gateway(2).Mesh().Status().Self.Metered || !w.peer(0, 2).Metered {
					t.Error("the status does not show the setting")
				}
			})
		})
	}
}

// Gateway 0 pings the metered gateway 2, which is behind a carrier's NAT. docs/dev/benchmarks.md has the logged figures.
func TestProbesOfAMeteredGatewayFollowItsTraffic(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	symmetric := []NATOptions{{Timeout: 30 * time.Second, Mapping: AddressAndPortDependent, Ports: ChangePorts}}
	direct := WorldOptions{Gateways: 3, Carrier: WireGuard, Behind: map[int][]NATOptions{2: symmetric}}
	relayed := WorldOptions{Gateways: 3, Carrier: WireGuard, Behind: map[int][]NATOptions{1: symmetric, 2: symmetric}}
	for name, row := range map[string]struct {
		world      WorldOptions
		from, size int
		every      time.Duration
		most       float64 // MB a day, with the pings
	}{
		"every 30 s":          {direct, 0, 84, 30 * time.Second, 10},
		"every 10 s":          {direct, 0, 84, 10 * time.Second, 16},
		"every second":        {direct, 0, 84, time.Second, 80},
		"long, every 10 s":    {direct, 0, 1200, 10 * time.Second, 42},
		"relayed, every 10 s": {relayed, 1, 84, 10 * time.Second, 32},
	} {
		t.Run(name, func(t *testing.T) {
			inMeteredWorld(t, row.world, []int{2}, func(t *testing.T, w *meteredWorld) {
				w.traffic.mu.Lock()
				w.traffic.quiet = true
				w.traffic.mu.Unlock()
				send := func(i, j int) {
					p := append(packet(w.Gateway(i).Prefixes[0], w.Gateway(j).Prefixes[0], i, j), make([]byte, row.size-28)...)
					binary.BigEndian.PutUint16(p[2:], uint16(len(p))) // below the MTU
					w.Gateway(i).device().Inject(p)
				}
				const window, delay = 4 * time.Minute, 50 * time.Millisecond
				for range 2 { // the second window counts
					w.bytes.Store(0)
					for range window / row.every {
						send(row.from, 2)
						time.Sleep(delay) // virtual
						send(2, row.from)
						time.Sleep(row.every - delay) // virtual
					}
				}
				mb := float64(w.bytes.Load()) * float64(24*time.Hour/window) / 1e6
				if t.Logf("%.1f MB a day", mb); mb > row.most {
					t.Errorf("want %.0f at most", row.most)
				}
			})
		})
	}
}

func TestMeteredGatewayCatchesUpOnWhatGossipLost(t *testing.T) {
	t.Parallel()
	inMeteredWorld(t, WorldOptions{Gateways: 3}, []int{2}, func(t *testing.T, w *meteredWorld) {
		time.Sleep(2 * time.Minute) // virtual
		w.SetHostility(HostileSilent)
		if err := w.Gateway(1).SetRoutes([]core.Route{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second) // virtual
		w.await(90*time.Second, "the withdrawal is known", func() bool {
			return w.peer(2, 1).Sequence == w.Gateway(1).Mesh().Status().Self.Sequence
		})
	})
}

// Gateway 0 sends to a site whose active gateway crashes. docs/dev/benchmarks.md has the logged times.
func TestFailoverOverMeteredUplinks(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for name, row := range map[string]struct {
		carrier Carrier
		metered []int
		limit   time.Duration
	}{
		"traffic, none metered": {Model, []int{-1}, 2 * time.Second},
		"traffic, all metered":  {Model, []int{0, 1, 2}, 2 * time.Second},
		"idle, none metered":    {Nothing, []int{-1}, 2 * time.Second},
		"idle, sender metered":  {Nothing, []int{0}, 3 * time.Second},
		"idle, all metered":     {Nothing, []int{0, 1, 2}, 65 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inMeteredWorld(t, WorldOptions{Gateways: 3, Pairs: 1, Carrier: row.carrier}, row.metered, func(t *testing.T, w *meteredWorld) {
				time.Sleep(90*time.Second + rand.N(time.Minute)) // virtual
				prefix := w.Gateway(1).Prefixes[0]
				active := w.Active(prefix)
				active.Crash()
				start := time.Now()
				for now := active; now == active || now == nil; now = w.Active(prefix) {
					if time.Since(start) > row.limit {
						t.Fatalf("no failover within %v", row.limit)
					}
					time.Sleep(50 * time.Millisecond) // virtual
				}
				t.Logf("failover after %v", time.Since(start))
			})
		})
	}
}
