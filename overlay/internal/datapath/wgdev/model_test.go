package wgdev

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.zx2c4.com/wireguard/tun/tuntest"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgmodel"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// day is what happens to three gateways in an hour: packets at random times
// with long breaks, restarts of sessions, and peers that come and go. Returned
// is everything that was sent, with times.
func day(t *testing.T, open func(Config) (Device, error), seed uint64) (trace []string) {
	synctest.Test(t, func(t *testing.T) {
		w := newBubble(t, open)
		w.hub.spread = true
		nodes := []*node{w.node(1), w.node(2), w.node(3)}
		w.know(nodes...)
		began := time.Now()
		r := rand.New(rand.NewPCG(seed, 0))
		for time.Since(began) < time.Hour {
			i := r.IntN(3)
			from, to := nodes[i], nodes[(i+1+r.IntN(2))%3]
			switch n := r.IntN(200); {
			case n == 0:
				// On both sides: else one would wait for answers, with jitter.
				for _, pair := range [][2]*node{{from, to}, {to, from}} {
					other := pair[1].n
					mustApply(t, pair[0].dev, engine.Changes{{Op: engine.RemovePeer, Peer: testID(other), Key: publicKey(other)}},
						addPeer(other, fmt.Sprintf("10.%d.0.0/16", other)))
				}
			case n < 3:
				if err := from.dev.Restart(publicKey(to.n)); err != nil {
					t.Fatal(err)
				}
			case n < 6:
				if err := from.dev.Initiate(publicKey(to.n)); err != nil {
					t.Fatal(err)
				}
			default:
				from.tap.Inject(numbered(from, to, n, 24+r.IntN(1396)))
			}
			// Timers go off whole seconds after something: not at the moment when
			// something else happens.
			pause := time.Duration(1+r.IntN(3000)) * time.Millisecond
			if r.IntN(40) == 0 {
				pause = time.Duration(1+r.IntN(300_000)) * time.Millisecond
			}
			time.Sleep(pause + 7*time.Microsecond)
		}
		for _, m := range w.wire() {
			trace = append(trace, fmt.Sprintf("%v %v", m.At.Sub(began), m))
		}
		for _, s := range nodes {
			trace = append(trace, fmt.Sprintf("%d got %d packets", s.n, len(s.arrived())))
		}
	})
	return trace
}

// Same messages, same sizes, same nanoseconds.
func TestModelSendsWhatWireGuardSends(t *testing.T) {
	// wireguard-go sets a keepalive timer and deletes it in two goroutines
	// (see model.expired); on one processor the order is always the same.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	seeds := uint64(20)
	if testing.Short() {
		seeds = 1
	}
	for seed := range seeds {
		want, got := day(t, Open, seed), day(t, openModel, seed)
		if diff := firstDifference(want, got); diff != "" {
			t.Errorf("seed %d: %s", seed, diff)
		}
		if len(want) < 500 {
			t.Errorf("seed %d: only %d messages", seed, len(want))
		}
	}
}

func firstDifference(want, got []string) string {
	for i := range max(len(want), len(got)) {
		if i >= len(want) || i >= len(got) || want[i] != got[i] {
			from, to := max(i-5, 0), i+5
			return fmt.Sprintf("message %d of %d and %d: -want +got:\n%s", i, len(want), len(got),
				cmp.Diff(want[from:min(to, len(want))], got[from:min(to, len(got))]))
		}
	}
	return ""
}

func TestModelIsRepeatable(t *testing.T) {
	run := func(seed uint64) (data []byte) {
		synctest.Test(t, func(t *testing.T) {
			w := newBubble(t, func(c Config) (Device, error) { return openModelWith(c, wgmodel.Config{Seed: seed}) })
			a, b := w.node(1), w.node(2)
			w.know(a, b)
			w.lose(func(wireMessage) bool { return true })
			a.inject(b)
			time.Sleep(30 * time.Second)
			w.lose(nil)
			w.mustReach(b, a, time.Minute)
			for _, m := range w.wire() {
				data = append(append(data, m.At.String()...), m.data...)
			}
		})
		return data
	}
	first := run(7)
	if !bytes.Equal(first, run(7)) {
		t.Error("two runs with one seed differ")
	}
	if bytes.Equal(first, run(8)) {
		t.Error("two runs with different seeds do not differ")
	}
}

func TestModelTakesTimestampsFromItsClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newBubble(t, openModel)
		a := w.node(1)
		offset := time.Duration(0) // of 2
		w.open = func(c Config) (Device, error) {
			return openModelWith(c, wgmodel.Config{Now: func() time.Time { return time.Now().Add(offset) }})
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
						Kind: Given, Device: wgmodel.NewTUN(0, nil), Bind: bind, PrivateKey: testKey(byte(n)), EndpointText: endpointText,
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
			station := func(n byte, deliver func([]byte)) (*wgmodel.TUN, Device) {
				tap := wgmodel.NewTUN(0, deliver)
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
