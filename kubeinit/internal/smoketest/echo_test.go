package smoketest

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// wire is a network in memory. drop says which packets are lost on it.
type wire struct {
	mu   sync.Mutex
	ends map[netip.Addr]chan []byte
	drop func(p packet) bool
	key  []byte
}

// end is one node's end of a wire.
type end struct {
	w       *wire
	in      chan []byte
	refuses error
}

func (e *end) send(b []byte, to netip.Addr) error {
	if e.refuses != nil && len(b) > smallEcho {
		return e.refuses
	}
	p, err := parsePacket(b, e.w.key)
	if err == nil && e.w.drop != nil && e.w.drop(p) {
		return nil
	}
	e.w.mu.Lock()
	in := e.w.ends[to]
	e.w.mu.Unlock()
	select {
	case in <- b: // lost if there is no receiver
	default:
	}
	return nil
}

func (e *end) receive() ([]byte, error) {
	select {
	case b := <-e.in:
		return b, nil
	case <-time.After(receiveFor):
		return nil, nil
	}
}

func (*end) close() error { return nil }

var testKey = []byte("0123456789abcdef")

// meet has nodes 1 to n exchange packets, each with each, node i beginning i
// seconds late, and returns their faults and how long it took.
func meet(t *testing.T, n int, change func(w *wire, ends []*end)) ([][]Fault, time.Duration) {
	t.Helper()
	w := &wire{ends: map[netip.Addr]chan []byte{}, key: testKey}
	addr := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 128, byte(i), 1}) }
	var ends []*end
	for i := range n {
		ends = append(ends, &end{w: w, in: make(chan []byte, 100)})
		w.ends[addr(i)] = ends[i].in
	}
	if change != nil {
		change(w, ends)
	}
	faults := make([][]Fault, n)
	began := time.Now()
	var wg sync.WaitGroup
	for i := range n {
		e := &Echo{Own: addr(i), Size: 1420, Key: testKey, Wait: 8 * time.Second}
		for j := range n {
			if j != i {
				e.Peers = append(e.Peers, Peer{Name: fmt.Sprintf("node%d", j), Addr: addr(j)})
			}
		}
		wg.Go(func() {
			time.Sleep(time.Duration(i) * time.Second / 2)
			faults[i] = newExchange(e, ends[i]).run(t.Context())
		})
	}
	wg.Wait()
	return faults, time.Since(began)
}

func TestNodesThatBeginOneAfterAnotherHearEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		faults, took := meet(t, 5, nil)
		if len(slices.Concat(faults...)) != 0 {
			t.Errorf("faults: %v", faults)
		}
		if took > 5*time.Second {
			t.Errorf("it took %v", took)
		}
	})
}

func TestLossIsTolerated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost := map[string]bool{}
		faults, _ := meet(t, 3, func(w *wire, _ []*end) {
			w.drop = func(p packet) bool { // the first of every kind
				k := fmt.Sprint(p.from, p.to, p.kind, p.size, p.done)
				w.mu.Lock()
				defer w.mu.Unlock()
				was := lost[k]
				lost[k] = true
				return !was
			}
		})
		if len(slices.Concat(faults...)) != 0 {
			t.Errorf("faults: %v", faults)
		}
	})
}

func TestBrokenPathIsDescribed(t *testing.T) {
	one := netip.MustParseAddr("10.128.1.1")
	for name, tt := range map[string]struct {
		change func(w *wire, ends []*end)
		at0    string // what node 0 says of node 1
		at1    string
	}{
		"both ways": {func(w *wire, _ []*end) { w.drop = func(packet) bool { return true } }, "no packet is answered, and none arrives", "no packet is answered, and none arrives"},
		"there":     {func(w *wire, _ []*end) { w.drop = func(p packet) bool { return p.to == one } }, "packets from the peer arrive, but none reaches it", "no packet is answered, and none arrives"},
		"too long":  {func(w *wire, _ []*end) { w.drop = func(p packet) bool { return p.size > 1400 && p.to == one } }, "128 bytes are answered, and none of 1420", "128 bytes are answered, and none of 1420"},
		"link":      {func(_ *wire, ends []*end) { ends[0].refuses = syscall.EMSGSIZE }, "1420 bytes is too long for the link", "128 bytes are answered"},
		"no route":  {func(_ *wire, ends []*end) { ends[0].refuses = syscall.ENETUNREACH }, "cannot be sent: network is unreachable", "128 bytes are answered"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				faults, _ := meet(t, 2, tt.change)
				for i, want := range []string{tt.at0, tt.at1} {
					if f := faults[i]; len(f) != 1 || !strings.Contains(f[0].Text, want) || f[0].Peer != fmt.Sprintf("node%d", 1-i) || f[0].What != WhatEcho {
						t.Errorf("node%d: %v, want %q", i, f, want)
					}
				}
			})
		})
	}
}

func TestForgedPacketsSayNothing(t *testing.T) {
	own, peer := netip.MustParseAddr("10.128.0.1"), netip.MustParseAddr("10.128.1.1")
	e := &Echo{Own: own, Size: 1420, Key: testKey, Wait: time.Second, Peers: []Peer{{"node1", peer}}}
	sent := 0
	x := newExchange(e, &end{w: &wire{key: testKey, drop: func(packet) bool { sent++; return true }}})
	good := packet{from: peer, to: own, kind: kindReply, done: true, size: 1420, seq: 1}
	flip := func(at int, p packet) []byte {
		b := p.bytes(testKey)
		b[at] ^= 1
		return b
	}
	reflected := packet{from: own, to: peer, kind: kindProbe, size: 1420}
	for name, b := range map[string][]byte{
		"other key": good.bytes([]byte("0123456789abcdeX")),
		"source":    flip(15, good), "destination": flip(19, good), "kind": flip(20+8+4, good), "flags": flip(20+8+5, good), "sequence": flip(20+8+11, good),
		"tag": flip(20+8+27, good), "length": flip(3, good), "port": flip(23, good), "fragment": flip(6, good)[:100],
		"short": good.bytes(testKey)[:smallEcho], "reflected": reflected.bytes(testKey),
		"unknown": packet{from: netip.MustParseAddr("10.128.2.1"), to: own, kind: kindReply, size: 1420}.bytes(testKey),
	} {
		x.take(b)
		if p := x.peers[peer]; p.full || p.small || p.heard || p.done || sent > 0 {
			t.Errorf("%s: counts", name)
		}
	}
	x.take(good.bytes(testKey))
	if p := x.peers[peer]; !p.full || !p.done {
		t.Error("a good one does not count")
	}
}

func TestRepliesAreLimited(t *testing.T) {
	own, peer := netip.MustParseAddr("10.128.0.1"), netip.MustParseAddr("10.128.1.1")
	sent := 0
	x := newExchange(&Echo{Own: own, Size: 1420, Key: testKey, Peers: []Peer{{"node1", peer}}},
		&end{w: &wire{key: testKey, drop: func(packet) bool { sent++; return true }}})
	x.replies = maxReplies - 2
	for range 5 {
		x.take(packet{from: peer, to: own, kind: kindProbe, size: smallEcho}.bytes(testKey))
	}
	if sent != 2 {
		t.Errorf("%d replies, want 2", sent)
	}
}

func TestEchoEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		newExchange(&Echo{Own: netip.MustParseAddr("10.128.0.1"), Size: 1420, Key: testKey, Wait: 20 * time.Second, Peers: []Peer{{"x", netip.MustParseAddr("10.128.1.1")}}},
			&end{w: &wire{key: testKey}}).run(ctx)
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("it took %v", took)
		}
	})
}

func FuzzPacket(f *testing.F) {
	f.Add(packet{from: netip.MustParseAddr("10.128.0.1"), to: netip.MustParseAddr("10.128.1.1"), kind: kindProbe, size: 1420, seq: 7}.bytes(testKey))
	f.Add(packet{from: netip.MustParseAddr("fd00::1"), to: netip.MustParseAddr("fd00::2"), kind: kindReply, done: true, size: 1280, seq: 1 << 31}.bytes(testKey))
	f.Add([]byte{4<<4 | 5})
	f.Add(make([]byte, 40))
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := parsePacket(b, testKey)
		if err != nil {
			return
		}
		again, err := parsePacket(p.bytes(testKey), testKey)
		if err != nil || again != p {
			t.Errorf("%+v becomes %+v, %v", p, again, err)
		}
	})
}
