package netstack

import (
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// wan is a path between two stacks in virtual time.
type wan struct {
	rtt  time.Duration
	rate int     // bytes per second; the queue holds one rtt
	loss float64 // of each packet
}

// connect returns both ends of a connection over the path.
func (w wan) connect(t *testing.T, a, b netip.Addr) (client, server net.Conn) {
	var devices [2]*stackDevice
	for i, addr := range []netip.Addr{a, b} {
		s, err := New(1420, []netip.Addr{addr})
		if err != nil {
			t.Fatal(err)
		}
		devices[i] = &stackDevice{s: s}
	}
	t.Cleanup(func() {
		_, _ = devices[0].Close(), devices[1].Close()
		time.Sleep(4 * w.rtt) // virtual: packets in flight
	})
	go w.forward(devices[0], devices[1])
	go w.forward(devices[1], devices[0])
	l, err := devices[1].s.Listen("tcp", netip.AddrPortFrom(b, 80).String())
	if err == nil {
		client, err = devices[0].s.DialContext(t.Context(), "tcp", l.Addr().String())
	}
	if err == nil {
		server, err = l.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	return client, server
}

// forward ends when from is closed.
func (w wan) forward(from, to *stackDevice) {
	type batch struct {
		packets [][]byte
		due     time.Time
	}
	flying := make(chan batch, 1<<16)
	defer close(flying)
	go func() {
		for b := range flying {
			time.Sleep(time.Until(b.due)) // virtual
			_, _ = to.Write(b.packets, 0)
		}
	}()
	random := rand.New(rand.NewPCG(1, 2))
	bufs, sizes := slices.Collect(slices.Chunk(make([]byte, 32*1420), 1420)), make([]int, 32)
	for busy := time.Now(); ; {
		n, err := from.Read(bufs, sizes, 0)
		if err != nil {
			return
		}
		if time.Until(busy) < 0 {
			busy = time.Now()
		}
		var packets [][]byte
		for i, size := range sizes[:n] {
			if random.Float64() >= w.loss && time.Until(busy) < w.rtt {
				busy = busy.Add(time.Duration(size) * time.Second / time.Duration(w.rate))
				packets = append(packets, slices.Clone(bufs[i][:size]))
			}
		}
		flying <- batch{packets, busy.Add(w.rtt / 2)}
	}
}

// bytesWithin counts what arrives in a time.
func bytesWithin(c net.Conn, d time.Duration) int64 {
	_ = c.SetReadDeadline(time.Now().Add(d))
	n, _ := io.Copy(io.Discard, c)
	return n
}

func writeForEver(c net.Conn) {
	for block := make([]byte, 128<<10); ; {
		if _, err := c.Write(block); err != nil {
			return
		}
	}
}

// With gVisor's default buffers a connection moves 2 MiB in a round trip at most.
func TestWindowAtDistance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rtt, rounds = 300 * time.Millisecond, 3
		client, server := wan{rtt: rtt, rate: 125e6}.connect(t, netip.MustParseAddr("fd00::1"), netip.MustParseAddr("fd00::2"))
		go writeForEver(client)
		bytesWithin(server, 12*rtt) // slow start
		if window := float64(bytesWithin(server, rounds*rtt)) / rounds / (1 << 20); window < 6 {
			t.Errorf("%.1f MiB in a round trip, want more than 6", window)
		}
	})
}

// Slow start overshoots the queue, and the connection has to recover from hundreds of losses.
func TestBottleneckIsFilled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate, seconds = 2.5e6, 8
		client, server := wan{rtt: 50 * time.Millisecond, rate: rate}.connect(t, netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"))
		go writeForEver(client)
		if share := float64(bytesWithin(server, seconds*time.Second)) / seconds / rate; share < 0.8 {
			t.Errorf("%.2f of the rate, want more than 0.8", share)
		}
	})
}

func TestStreamArrivesWholeUnderLoss(t *testing.T) {
	for _, ends := range [][2]string{{"10.0.0.1", "10.0.0.2"}, {"fd00::1", "fd00::2"}} {
		synctest.Test(t, func(t *testing.T) {
			client, server := wan{rtt: 10 * time.Millisecond, rate: 125e6, loss: 0.01}.connect(t, netip.MustParseAddr(ends[0]), netip.MustParseAddr(ends[1]))
			message := make([]byte, 2<<20)
			_, _ = rand.NewChaCha8([32]byte{}).Read(message)
			go func() {
				random := rand.New(rand.NewPCG(3, 4))
				for rest := message; len(rest) > 0; {
					n, _ := client.Write(rest[:min(len(rest), 1+random.IntN(1<<random.IntN(18)))]) // the reader compares
					rest = rest[max(n, 1):]
				}
				_ = client.Close()
			}()
			if got, err := io.ReadAll(server); err != nil || !slices.Equal(got, message) {
				t.Errorf("%s: %d of %d bytes, or other ones: %v", ends[0], len(got), len(message), err)
			}
		})
	}
}
