package probe

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
)

// udpPacket has only the header fields that parseUDP reads.
func udpPacket(from, to netip.Addr, payload ...[]byte) []byte {
	first := make([]byte, headersFor(to)-udpHeader-to.BitLen()/4)
	first[0] = 0x45
	return slices.Concat(first, from.AsSlice(), to.AsSlice(), []byte{0x1d, 0x13, 0x1d, 0x13, 0, 0, 0, 0}, slices.Concat(payload...))
}

func TestCaptureSegmentsCoalescedDatagrams(t *testing.T) {
	key := newPairKey([]byte("key"))
	sent := []packet{{kind: kindEcho, seq: 1, padding: 1300}, {kind: kindEchoReply, seq: 2}}
	long, short := sent[0].append(nil, key), sent[1].append(nil, key)
	for _, own := range []netip.Addr{netip.MustParseAddr("10.128.0.1"), netip.MustParseAddr("fd00::1")} {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		c, buf := &capture{file: r, addr: own}, make([]byte, 65536)
		next := func() (packet, error) {
			d, err := c.read(buf)
			if want := netip.AddrPortFrom(own.Next(), 7443); err != nil || d.from != want {
				t.Fatalf("from %v, %v; want %v", d.from, err, want)
			}
			return parsePacket(d.payload, 0, func(uint16) *pairKey { return key })
		}
		w.Write(udpPacket(own.Next(), own, long, short)) //nolint:errcheck // a pipe
		for _, want := range sent {
			if got, err := next(); err != nil || got != want {
				t.Errorf("got %+v, %v; want %+v", got, err, want)
			}
		}
		w.Write(udpPacket(own.Next(), own, long[:1000])) //nolint:errcheck // a pipe
		if _, err := next(); err == nil {
			t.Error("a first fragment counts")
		}
		if _, payload := parseUDP(udpPacket(own.Next(), own.Prev(), short), own); payload != nil {
			t.Error("a packet in transit counts")
		}
		r.Close()
		if _, err := c.read(buf); !errors.Is(err, net.ErrClosed) {
			t.Errorf("after Close: %v", err)
		}
	}
}

func FuzzParseUDP(f *testing.F) {
	addrs := []netip.Addr{netip.MustParseAddr("10.128.0.1"), netip.MustParseAddr("fd00::1")}
	for _, own := range addrs {
		f.Add(udpPacket(own.Next(), own, []byte("payload")))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, own := range addrs {
			if from, payload := parseUDP(b, own); payload != nil && (from.Addr().BitLen() != own.BitLen() || len(payload) != len(b)-headersFor(own)) {
				t.Errorf("%d bytes from %v", len(payload), from)
			}
		}
	})
}
