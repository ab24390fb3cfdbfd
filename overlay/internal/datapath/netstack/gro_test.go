package netstack

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/planetmesh/planetmesh/overlay/internal/host/tcpreset"
)

// newSegments returns n consecutive segments of 100 bytes, and their payload.
func newSegments(host string, n int) (packets [][]byte, payload []byte) {
	addr := netip.MustParseAddr(host)
	for i := range n {
		b := tcpreset.Segment(netip.AddrPortFrom(addr, 1), netip.AddrPortFrom(addr.Next(), 2), header.TCPFlagAck, 0)
		network, data := len(b)-header.TCPMinimumSize, bytes.Repeat([]byte{byte(i)}, 100)
		header.TCP(b[network:]).SetSequenceNumber(uint32(100*i) - 150) // wraps
		b = append(b, data...)
		setLength(b, len(b))
		setTCPChecksum(b, network)
		packets, payload = append(packets, b), append(payload, data...)
	}
	return packets, payload
}

func TestCoalesceFillsTheLargestPacket(t *testing.T) {
	for _, host := range []string{"10.0.0.1", "fd00::1"} {
		packets, payload := newSegments(host, 700)
		packet, n := coalesce(packets, 0)
		_, headers, ok := dataSegment(packet.Flatten())
		if n != 654 || !ok || !bytes.Equal(packet.Flatten()[headers:], payload[:100*n]) {
			t.Errorf("%s: %d segments, valid %t, want 654 with their payload", host, n, ok)
		}
	}
}

// gVisor does not verify a merged packet, so no damaged segment may get into one.
func TestCoalesceStopsAtAnyFlippedBit(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		packets, _ := newSegments([]string{"10.0.0.1", "fd00::1"}[random.IntN(2)], 4)
		i := random.IntN(len(packets))
		at := random.IntN(len(packets[i]))
		packets[i][at] ^= 1 << random.IntN(8)
		if _, n := coalesce(packets, 0); n != max(i, 1) {
			t.Fatalf("byte %d of segment %d is damaged: %d are merged", at, i, n)
		}
	}
}

func FuzzDeviceWrite(f *testing.F) {
	for _, host := range []string{"10.0.0.1", "fd00::1"} {
		packets, _ := newSegments(host, 2)
		f.Add(packets[0], packets[1])
	}
	f.Add([]byte{}, []byte{0x60})
	s, err := New(1420, []netip.Addr{netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("fd00::2")})
	if err != nil {
		f.Fatal(err)
	}
	d := &stackDevice{s: s}
	f.Cleanup(func() { _ = d.Close() })
	f.Fuzz(func(t *testing.T, a, b []byte) {
		if n, err := d.Write([][]byte{slices.Clone(a), slices.Clone(b)}, 0); n != 2 || err != nil {
			t.Errorf("got %d, %v", n, err)
		}
	})
}
