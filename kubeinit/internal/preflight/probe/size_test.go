package probe

import (
	"errors"
	"net/netip"
	"testing"
	"time"
)

func TestSearchMTUFindsEveryLimit(t *testing.T) {
	for _, link := range []int{576, 577, 1280, 1420, 1421, 1500, 9000, 65535} {
		for limit := 500; limit <= link; limit += 1 + limit/97 {
			for _, speaks := range []bool{false, true} {
				tried := 0
				reported := 0
				got, err := searchMTU(MinMTU, link, func() int { return reported }, func(size int) (bool, error) {
					tried++
					if size > limit && speaks {
						reported = limit
					}
					return size <= limit, nil
				})
				want := limit
				if limit < MinMTU {
					want = 0
				}
				if err != nil || got != want {
					t.Errorf("limit %d of %d: got %d, %v", limit, link, got, err)
				}
				if most := map[bool]int{false: 20, true: 4}[speaks]; tried > most {
					t.Errorf("limit %d of %d: %d tries", limit, link, tried)
				}
			}
		}
	}
	broken := errors.New("broken")
	if _, err := searchMTU(MinMTU, 1500, func() int { return 0 }, func(size int) (bool, error) { return size < 1000, brokenAbove(size, broken) }); !errors.Is(err, broken) {
		t.Errorf("got %v, want %v", err, broken)
	}
	if got, _ := searchMTU(MinMTU, 500, nil, nil); got != 0 {
		t.Errorf("a link below the smallest size has MTU %d, want 0", got)
	}
}

func brokenAbove(size int, err error) error {
	if size > 576 && size < 1500 {
		return err
	}
	return nil
}

// Long probes that pile up in the socket of a stalled peer would displace the echo replies of its other measurements.
func TestStalledPeerGetsNoMoreLongProbes(t *testing.T) {
	peer, other := mustListenUDP(t, "127.78.6.2:0")
	g, secret := newTestAgent(t, netip.MustParseAddrPort("127.78.6.1:0"), other)
	g.send(Request{Size: &SizeJob{Peer: 1, Run: 9, Wait: int64(20 * time.Millisecond)}})
	key, buf := newPairKey(secret), make([]byte, 65536)
	var long []packet
	var agent netip.AddrPort
	for short := 0; short < 4*copies; {
		n, from, err := peer.ReadFromUDPAddrPort(buf)
		if err != nil {
			t.Fatal(err)
		}
		p, err := parsePacket(buf[:n], 1, func(uint16) *pairKey { return key })
		if err != nil {
			t.Fatal(err)
		}
		if agent = from; p.padding > 0 {
			long = append(long, p)
		} else {
			short++
		}
	}
	if len(long) == 0 || len(long) > copies {
		t.Fatalf("%d long probes, want 1 to %d", len(long), copies)
	}
	ack := packet{kind: kindSizeAck, from: 1, to: 0, run: long[0].run, seq: long[0].seq}
	if _, err := peer.WriteToUDPAddrPort(ack.append(nil, key), agent); err != nil {
		t.Fatal(err)
	}
	if got := g.read().Size.MTU; got != int(long[0].size) {
		t.Errorf("MTU %d after a late acknowledgement of %d bytes", got, long[0].size)
	}
}
