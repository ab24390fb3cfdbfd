package probe

import (
	"errors"
	"fmt"
	"net"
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

// A congested queue drops long packets and lets short packets pass: a FIFO with a byte limit, or the receive buffer of a
// gateway that has too little CPU.
func TestCongestionIsNoPathMTU(t *testing.T) {
	const loopback = 65535
	for i, c := range []struct {
		name           string
		mtu            int
		after, dropped int // numbers of long packets: the congestion begins after so many, and drops so many
	}{
		{"of one size", loopback, 0, copies},
		{"of the longest and the shortest size", loopback, 0, 3 * copies},
		{"in front of a black hole", 1400, 0, copies},
		{"that outlasts the search", 1400, 1, 20 * copies},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			peer, other := mustListenUDP(t, fmt.Sprintf("127.78.7.%d:0", 2*i+2))
			g, secret := newTestAgent(t, netip.MustParseAddrPort(fmt.Sprintf("127.78.7.%d:0", 2*i+1)), other)
			long := 0
			go acknowledgeSizes(peer, newPairKey(secret), func(size int) bool {
				if size < MinMTU || size > c.mtu {
					return size < MinMTU
				}
				long++
				return long <= c.after || long > c.after+c.dropped
			})
			got := g.ask(Request{Size: &SizeJob{Peer: 1, Run: 9, Wait: int64(20 * time.Millisecond)}})
			if got.Size == nil || got.Size.MTU != c.mtu {
				t.Errorf("got %+v, error %q; want MTU %d", got.Size, got.Error, c.mtu)
			}
		})
	}
}

// acknowledgeSizes answers the probes that pass, until the socket is closed.
func acknowledgeSizes(peer *net.UDPConn, key *pairKey, passes func(size int) bool) {
	buf := make([]byte, 65536)
	for {
		n, from, err := peer.ReadFromUDPAddrPort(buf)
		if err != nil {
			return
		}
		if p, err := parsePacket(buf[:n], 1, func(uint16) *pairKey { return key }); err == nil && passes(int(p.size)) {
			ack := packet{kind: kindSizeAck, from: 1, to: 0, run: p.run, seq: p.seq}
			peer.WriteToUDPAddrPort(ack.append(nil, key), from) //nolint:errcheck // the same as a loss
		}
	}
}
