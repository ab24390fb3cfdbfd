package wgdev

import (
	"encoding/binary"
	"net/netip"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"golang.zx2c4.com/wireguard/tun/tuntest"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/memtun"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

func TestInitiationsHaveTimestampsOfTheConfiguredClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newBubble(t, Open)
		a := w.node(1)
		offset := time.Duration(0) // of 2
		w.open = func(c Config) (Device, error) {
			c.Now = func() time.Time { return time.Now().Add(offset) }
			return Open(c)
		}
		b := w.node(2)
		w.know(a, b)
		w.mustReach(b, a, 0)
		b.close()
		offset = -time.Hour
		b = w.node(2)
		w.know(a, b)
		if d := w.mustReach(b, a, 12*time.Second); d < rekeyTimeout {
			t.Errorf("2 reached 1 after %v, want its first initiation refused", d)
		}
	})
}

// configureMany gives a device n peers with one prefix each.
func configureMany(t testing.TB, d Device, n int) {
	t.Helper()
	var changes engine.Changes
	for i := range n {
		var key trust.ExchangeKey
		binary.LittleEndian.PutUint32(key[:], uint32(i+1))
		id := trust.GatewayID(key[:len(trust.GatewayID{})])
		changes = append(changes,
			engine.Change{Op: engine.AddPeer, Peer: id, Key: key},
			engine.Change{Op: engine.AddPrefix, Peer: id, Key: key, Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i)}), 24)})
	}
	mustApply(t, d, changes)
}

func heapInUse() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc + m.StackInuse
}

// BenchmarkPeerMemory measures what a configured peer costs, without a session.
func BenchmarkPeerMemory(b *testing.B) {
	const devices, peers = 10, 400
	for kind, open := range kinds {
		b.Run(kind, func(b *testing.B) {
			var empty, full uint64
			for b.Loop() {
				h := newHub()
				var binds []*hubBind
				for n := range devices {
					binds = append(binds, h.bind(testID(byte(n))))
				}
				before := heapInUse()
				var opened []Device
				for n, bind := range binds {
					d, err := open(Config{
						Kind: Given, Device: memtun.New(0, nil), Bind: bind, PrivateKey: testKey(byte(n)), EndpointText: endpointText,
					})
					if err != nil {
						b.Fatal(err)
					}
					opened = append(opened, d)
				}
				empty = heapInUse()
				for _, d := range opened {
					configureMany(b, d, peers)
				}
				full = heapInUse()
				b.ReportMetric(float64(empty-before)/devices, "B/device")
				b.ReportMetric(float64(full-empty)/devices/peers, "B/peer")
				for _, d := range opened {
					closeDevice(b, d)
				}
			}
		})
	}
}

// BenchmarkPackets sends packets of 1,400 bytes from one device to another, on
// as many cores as there are.
func BenchmarkPackets(b *testing.B) {
	for kind, open := range kinds {
		b.Run(kind, func(b *testing.B) {
			h := newHub()
			arrived := make(chan struct{}, 1<<16)
			station := func(n byte, deliver func([]byte)) (*memtun.TUN, Device) {
				tap := memtun.New(0, deliver)
				d, err := open(Config{Kind: Given, Device: tap, Bind: h.bind(testID(n)), PrivateKey: testKey(n), EndpointText: endpointText})
				if err != nil {
					b.Fatal(err)
				}
				b.Cleanup(func() { closeDevice(b, d) })
				return tap, d
			}
			from, a := station(1, nil)
			_, c := station(2, func([]byte) { arrived <- struct{}{} })
			mustApply(b, a, addPeer(2, "10.2.0.0/16"))
			mustApply(b, c, addPeer(1, "10.1.0.0/16"))
			packet := make([]byte, 1400)
			copy(packet, tuntest.Ping(addr(2), addr(1))[:ipv4Header])
			binary.BigEndian.PutUint16(packet[2:], 1400)
			from.Inject(packet)
			<-arrived
			b.SetBytes(1400)
			b.ReportAllocs()
			underway := 0
			for b.Loop() {
				if underway == 64 {
					<-arrived
					underway--
				}
				if from.Inject(packet) {
					underway++
				}
			}
			for range underway {
				<-arrived
			}
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "packets/s")
		})
	}
}
