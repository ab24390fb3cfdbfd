package link

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun/tuntest"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// wgGateway is a gateway with a WireGuard device on its Port.
type wgGateway struct {
	*gateway
	tun   *tuntest.ChannelTUN
	dev   *device.Device
	inner netip.Addr
}

// newWG starts a device. If roams, the library may move endpoints, as it may not
// in a mesh.
func newWG(t *testing.T, g *gateway, roams bool, peers ...*gateway) *wgGateway {
	t.Helper()
	w := &wgGateway{gateway: g, tun: tuntest.NewChannelTUN(), inner: innerOf(g)}
	w.dev = device.NewDevice(w.tun.TUN(), g.Bind(), &device.Logger{Verbosef: device.DiscardLogf, Errorf: t.Logf})
	t.Cleanup(w.dev.Close)
	if !roams {
		w.dev.DisableSomeRoamingForBrokenMobileSemantics()
	}
	var text strings.Builder
	fmt.Fprintf(&text, "private_key=%s\n", hex.EncodeToString(g.own.WireGuard.Bytes()))
	for _, p := range peers {
		key := public(p.own.WireGuard)
		fmt.Fprintf(&text, "public_key=%s\nendpoint=%s\nallowed_ip=%s/32\n", hex.EncodeToString(key[:]), g.EndpointText(p.own.ID), innerOf(p))
	}
	if err := w.dev.IpcSet(text.String()); err != nil {
		t.Fatal(err)
	}
	if err := w.dev.Up(); err != nil {
		t.Fatal(err)
	}
	return w
}

func innerOf(g *gateway) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, g.own.ID[0]}) }

// ping sends an echo request through the devices and fails if it does not come
// out on the other side.
func ping(t *testing.T, from, to *wgGateway) {
	t.Helper()
	packet := tuntest.Ping(to.inner, from.inner)
	from.tun.Outbound <- packet
	select {
	case got := <-to.tun.Inbound:
		if !bytes.Equal(got, packet) {
			t.Errorf("packet %x came out as %x", packet, got)
		}
	case <-time.After(testwait.Deadline):
		t.Fatalf("no packet from %v to %v", from.inner, to.inner)
	}
}

func TestWireGuardRunsOverPort(t *testing.T) {
	for _, mode := range []string{"loopback", "memory"} {
		t.Run(mode, func(t *testing.T) {
			var n *memNet
			if mode == "memory" {
				n = newMemNet()
			}
			ga, gb := newGateway(t, n, 1), newGateway(t, n, 2)
			ga.run(t)
			gb.run(t)
			introduce(t, ga, gb)
			a, b := newWG(t, ga, false, gb), newWG(t, gb, false, ga)
			for range 3 {
				ping(t, a, b)
				ping(t, b, a)
				probeAndWait(t, ga, gb)
			}
			get, err := a.dev.IpcGet()
			if err != nil || !strings.Contains(get, "endpoint="+gb.addr.String()+"\n") || !strings.Contains(get, fmt.Sprintf("listen_port=%d\n", ga.LocalPort())) {
				t.Errorf("configuration as others see it, error %v:\n%s", err, get)
			}
			// The device goes down and up again on the same port.
			if err := b.dev.Down(); err != nil {
				t.Fatal(err)
			}
			probeAndWait(t, ga, gb)
			if err := b.dev.Up(); err != nil {
				t.Fatal(err)
			}
			ping(t, b, a)
			ping(t, a, b)
			if got := ga.Counters().Tag + gb.Counters().Tag; got != 0 {
				t.Errorf("%d WireGuard packets were taken for ours", got)
			}
		})
	}
}

func TestPathMovesUnderWireGuard(t *testing.T) {
	n := newMemNet()
	ga, gb := newGateway(t, n, 1), newGateway(t, n, 2)
	introduce(t, ga, gb)
	a, b := newWG(t, ga, false, gb), newWG(t, gb, false, ga)
	ping(t, a, b)
	// B's address changes; an answered probe tells A.
	second := netip.MustParseAddrPort("192.0.2.200:51820")
	n.mu.Lock()
	n.conns[second] = n.conns[gb.addr]
	delete(n.conns, gb.addr)
	n.mu.Unlock()
	ga.SetPath(gb.own.ID, via.Named(second))
	ping(t, a, b)
}

// A handshake initiation is captured and replayed, from an attacker's address,
// to a peer that restarted and so has forgotten the timestamps it had seen.
func TestReplayedInitiationDoesNotMovePath(t *testing.T) {
	for _, tt := range []struct {
		name  string
		roams bool
	}{
		{"as configured in a mesh", false},
		{"roaming left on, which shows that the test can fail", true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := newMemNet()
			ga, gb := newGateway(t, n, 1), newGateway(t, n, 2)
			introduce(t, ga, gb)
			a := newWG(t, ga, false, gb)
			a.tun.Outbound <- tuntest.Ping(innerOf(gb), a.inner)
			initiation := firstOf(t, n, ga.addr, 1)
			a.dev.Close()
			n.lose(gb.addr) // B never got it

			restarted := newWG(t, gb, tt.roams, ga)
			attacker := netip.MustParseAddrPort("203.0.113.66:666")
			n.inject(attacker, gb.addr, initiation)
			firstOf(t, n, gb.addr, 2) // the initiation is accepted: it is genuine
			toAttacker := 0
			for _, p := range n.sentBy(gb.addr) {
				if p.to == attacker {
					toAttacker++
				}
			}
			get, err := restarted.dev.IpcGet()
			if err != nil {
				t.Fatal(err)
			}
			moved := toAttacker > 0 || strings.Contains(get, attacker.String())
			if moved != tt.roams {
				t.Errorf("path moved %t: %d packets to the attacker, configuration\n%s", moved, toAttacker, get)
			}
		})
	}
}

// firstOf waits for the first packet of a WireGuard type that addr sends.
func firstOf(t *testing.T, n *memNet, addr netip.AddrPort, typ byte) (b []byte) {
	t.Helper()
	testwait.True(t, fmt.Sprintf("a packet of type %d", typ), func() bool {
		for _, p := range n.sentBy(addr) {
			if p.b[0] == typ {
				b = p.b
				return true
			}
		}
		return false
	})
	return b
}

// Under load WireGuard answers strangers with a cookie, to where the packet came
// from.
func TestRawEndpointsCanBeAnswered(t *testing.T) {
	a, b := newGateway(t, nil, 1), newGateway(t, nil, 2)
	fns, _, err := a.Bind().Open(0)
	if err != nil {
		t.Fatal(err)
	}
	defer a.Bind().Close()
	if err := b.Bind().Send([][]byte{numbered(1)}, b.sock.endpoint(a.addr)); err != nil {
		t.Fatal(err)
	}
	ba := newBatch(a.Bind().BatchSize())
	if _, err := fns[0](ba.bufs, ba.sizes, ba.eps); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- b.Run(ctx) }() // ends with ctx
	if err := a.Bind().Send([][]byte{numbered(2)}, ba.eps[0]); err != nil {
		t.Fatal(err)
	}
	testwait.True(t, "the answer", func() bool { return b.Counters().NoDevice == 1 })
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// BenchmarkBind compares our Bind with the library's own: batches of 64 full packets
// over loopback, sent and received by one goroutine. make bench reads its lines.
func BenchmarkBind(b *testing.B) {
	for name, lane := range map[string]func(*testing.B) *benchLane{"library": libraryLane, "ours": ourLane} {
		b.Run(name, func(b *testing.B) {
			l := lane(b)
			b.SetBytes(benchPackets * benchSize)
			b.ReportAllocs()
			for b.Loop() {
				l.pass(b)
			}
		})
	}
}

// BenchmarkBindsInTurns is the same with a batch of each in turn, so that whatever
// else the machine does slows down both.
func BenchmarkBindsInTurns(b *testing.B) {
	lanes := map[string]*benchLane{"library": libraryLane(b), "ours": ourLane(b)}
	for b.Loop() {
		for _, l := range lanes {
			l.pass(b)
		}
	}
	for name, l := range lanes {
		b.ReportMetric(float64(b.N*benchPackets*benchSize)/1e6/l.took.Seconds(), name+"-MB/s")
	}
}

const (
	benchPackets = 64
	benchSize    = 1452 // of MTU 1420 with WireGuard's header and padding
)

// benchLane is a way to move packets.
type benchLane struct {
	from    conn.Bind
	to      conn.Endpoint
	receive conn.ReceiveFunc
	full    [][]byte
	ba      *batch
	took    time.Duration
}

func newBenchLane(from conn.Bind, to conn.Endpoint, receive conn.ReceiveFunc) *benchLane {
	l := &benchLane{from: from, to: to, receive: receive, ba: &batch{ // the library needs all of it, and room for 64 KiB
		bufs: make([][]byte, conn.IdealBatchSize), sizes: make([]int, conn.IdealBatchSize), eps: make([]conn.Endpoint, conn.IdealBatchSize),
	}}
	for range benchPackets {
		l.full = append(l.full, append(make([]byte, 0, 1<<16-1), make([]byte, benchSize)...))
		l.full[len(l.full)-1][0] = 4
	}
	for i := range l.ba.bufs {
		l.ba.bufs[i] = make([]byte, 1<<16-1)
	}
	return l
}

func libraryLane(b *testing.B) *benchLane {
	from, to := conn.NewStdNetBind(), conn.NewStdNetBind()
	if _, _, err := from.Open(0); err != nil {
		b.Fatal(err)
	}
	fns, port, err := to.Open(0)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _, _ = from.Close(), to.Close() }) // the end of the process does the same
	e := &conn.StdNetEndpoint{AddrPort: netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port)}
	return newBenchLane(from, e, fns[0])
}

func ourLane(b *testing.B) *benchLane {
	from, to := newGateway(b, nil, 1), newGateway(b, nil, 2)
	from.SetPath(to.own.ID, via.Named(to.addr))
	fns, _, err := to.Bind().Open(0)
	if err != nil {
		b.Fatal(err)
	}
	return newBenchLane(from.Bind(), from.bind.endpointOf(b, to.own.ID), fns[0])
}

// pass sends a batch and waits until it is there.
func (l *benchLane) pass(b *testing.B) {
	begin := time.Now()
	if err := l.from.Send(l.full, l.to); err != nil {
		b.Fatal(err)
	}
	for got := 0; got < benchPackets; {
		n, err := l.receive(l.ba.bufs, l.ba.sizes, l.ba.eps)
		if err != nil {
			b.Fatal(err)
		}
		for _, s := range l.ba.sizes[:n] {
			if s > 0 {
				got++
			}
		}
	}
	l.took += time.Since(begin)
}

// BenchmarkStranger is what a datagram without the tag costs.
func BenchmarkStranger(b *testing.B) {
	a := newGateway(b, newMemNet(), 1)
	d := bytes.Repeat([]byte{0xB0}, MaxDatagram)
	from := a.sock.endpoint(a.addr)
	b.SetBytes(MaxDatagram)
	b.ReportAllocs()
	for b.Loop() {
		a.receiveControl(d, from)
	}
}
