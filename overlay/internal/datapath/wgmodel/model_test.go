package wgmodel

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/conn/bindtest"
	"golang.zx2c4.com/wireguard/replay"
	"golang.zx2c4.com/wireguard/tai64n"
	"golang.zx2c4.com/wireguard/tun/tuntest"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// The tests that compare the model with the real drivers are in package wgdev.

func publicKey(n byte) trust.ExchangeKey { return trust.ExchangeKey{n} }
func addr(n byte) netip.Addr             { return netip.AddrFrom4([4]byte{10, n, 0, 1}) }

// mustModel returns gateway n with one peer, which has 10.other.0.0/16.
func mustModel(t testing.TB, n, other byte, bind conn.Bind) *Model {
	t.Helper()
	endpoint := func(trust.GatewayID) string { return fmt.Sprintf("127.0.0.1:%d", n) } // bindtest numbers the targets so
	m := New(Config{PublicKey: publicKey(n), EndpointText: endpoint}, NewTUN(0, nil), bind)
	err := m.Set(engine.Changes{
		{Op: engine.AddPeer, Key: publicKey(other)},
		{Op: engine.AddPrefix, Key: publicKey(other), Prefix: netip.PrefixFrom(addr(other), 16).Masked()},
	})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestModelForgetsOldSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		binds := bindtest.NewChannelBinds()
		a, b := mustModel(t, 1, 2, binds[0]), mustModel(t, 2, 1, binds[1])
		for _, m := range []*Model{a, b} {
			if err := m.Up(); err != nil {
				t.Fatal(err)
			}
			defer m.Close()
		}
		r := rand.New(rand.NewPCG(1, 1))
		for range 500 {
			a.Initiate(publicKey(2), true)
			a.tun.(*TUN).Inject(tuntest.Ping(addr(2), addr(1)))
			b.Initiate(publicKey(1), false)
			time.Sleep(time.Duration(r.IntN(2000)) * time.Millisecond)
		}
		count := func(m *Model) (indices, timers int, received uint64) {
			m.mu.Lock()
			defer m.mu.Unlock()
			return len(m.indices), len(m.schedule), m.peers[publicKey(3-m.own[0])].rx
		}
		for _, m := range []*Model{a, b} {
			if n, _, received := count(m); n < 1 || n > 4 || received == 0 {
				t.Errorf("%d has %d indices after %d bytes, want up to 3 sessions and a handshake", m.own[0], n, received)
			}
		}
		time.Sleep(3*rejectAfterTime + 2*time.Minute)
		for _, m := range []*Model{a, b} {
			if n, timers, _ := count(m); n != 0 || timers != 0 {
				t.Errorf("%d has %d indices and %d timers after a long silence, want none", m.own[0], n, timers)
			}
		}
	})
}

func TestTUNDropsWhatItCannotHold(t *testing.T) {
	tap := NewTUN(1280, nil)
	if tap.Inject(make([]byte, 1281)) {
		t.Error("a packet larger than the MTU is taken")
	}
	for i := range tunQueue {
		if !tap.Inject(make([]byte, 1280)) {
			t.Fatalf("packet %d is not taken", i)
		}
	}
	if tap.Inject(make([]byte, 1280)) {
		t.Error("a packet beyond the queue is taken")
	}
	if err := tap.Close(); err != nil {
		t.Error(err)
	}
}

// The window must be that of wireguard-go, whatever comes.
func TestWindowIsThatOfWireGuard(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 3))
	for range 200 {
		var want replay.Filter
		var got window
		at := uint64(0)
		for range 2000 {
			switch r.IntN(20) {
			case 0:
				at += r.Uint64N(10_000)
			default:
				at += r.Uint64N(3)
			}
			counter := at - min(at, r.Uint64N(1<<r.IntN(15)))
			if w, g := want.ValidateCounter(counter, rejectAfterMessages), got.first(counter); w != g {
				t.Fatalf("counter %d: got %v, want %v", counter, g, w)
			}
		}
	}
}

func TestStampIsThatOfWireGuard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 100 {
			if want, got := tai64n.Now(), stamp(time.Now()); !bytes.Equal(want[:], got[:]) {
				t.Errorf("%v: got %x, want %x", time.Now(), got, want)
			}
			time.Sleep(time.Duration(rand.Int64N(int64(time.Hour))))
		}
	})
}

// nowhere is a Bind that sends nothing.
type nowhere struct{ conn.Bind }

func (nowhere) ParseEndpoint(string) (conn.Endpoint, error) { return nil, nil }
func (nowhere) Send([][]byte, conn.Endpoint) error          { return nil }

func TestModelAllocatesNothingPerPacket(t *testing.T) {
	m := mustModel(t, 1, 2, nowhere{})
	m.mtu = defaultMTU
	p := m.peers[publicKey(2)]
	var out outbox
	m.enter(&out)
	m.begin(p, &session{key: secret{1}, initiator: true, local: 7, remote: 7})
	m.leave()
	b := make([]byte, headerSize+1400, headerSize+defaultMTU+sealSize)
	copy(b[headerSize:], tuntest.Ping(addr(1), addr(2))) // for ourselves, as far as the model can see
	step := func() {
		m.enter(&out)
		m.send(p, b)
		if packet := m.dispatch(sealedIn(b)); packet == nil {
			t.Fatal("dropped")
		}
		m.leave()
	}
	for range 200 { // through the window's first 64
		step()
	}
	if n := testing.AllocsPerRun(1000, step); n != 0 {
		t.Errorf("%v allocations per packet, want none", n)
	}
}

// sealedIn is the message that sealData has made of b.
func sealedIn(b []byte) []byte {
	n := len(b) - headerSize
	return b[:headerSize+n+padding(n, defaultMTU)+sealSize]
}

func FuzzModel(f *testing.F) {
	msg := initiation{sender: 1, from: publicKey(2), at: stamp(time.Unix(1e9, 0))}
	f.Add(msg.marshal(publicKey(1)))
	answer := response{sender: 1, receiver: 2}
	f.Add(answer.marshal(secret{}))
	f.Add(sealData(make([]byte, headerSize, 100), 1, 0, &secret{}, defaultMTU))
	f.Add(sealData(append(make([]byte, headerSize, 200), tuntest.Ping(addr(1), addr(2))...), 7, 3, &secret{1}, defaultMTU))
	f.Fuzz(func(t *testing.T, b []byte) {
		m := mustModel(t, 1, 2, nowhere{})
		m.mtu = defaultMTU
		p := m.peers[publicKey(2)]
		s := &session{key: secret{1}, local: 7, remote: 9}
		var out outbox
		m.enter(&out)
		m.begin(p, s)
		p.initiated, p.localIndex = true, 2
		m.indices[2] = index{peer: p}
		packet := m.dispatch(b)
		m.mu.Unlock()
		if packet == nil {
			return
		}
		from, _ := source(packet)
		if binary.LittleEndian.Uint32(b[4:]) != 7 || !netip.MustParsePrefix("10.2.0.0/16").Contains(from) || len(packet) > len(b)-dataOverhead {
			t.Errorf("%x is taken", b)
		}
	})
}
