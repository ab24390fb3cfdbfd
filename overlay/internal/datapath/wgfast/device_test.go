package wgfast

import (
	"encoding/binary"
	"errors"
	"math"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.zx2c4.com/wireguard/tun/tuntest"
)

// types are those of messages, in order.
func types(datagrams []datagram) (out []byte) {
	for _, l := range datagrams {
		out = append(out, typeOf(l.b))
	}
	return out
}

func TestUnderLoadSendersShowWhereTheyAre(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, b *host) {
		b.underLoadUntil.Store(math.MaxInt64)
		a.send(b)
		first := p.took()
		if got := types(first); !slices.Equal(got, []byte{typeInitiation, typeCookie}) {
			t.Fatalf("messages %v, want an initiation and a cookie", got)
		}
		if n := len(first[1].b); n >= len(first[0].b) {
			t.Errorf("%d bytes are answered with %d: a way to flood others", len(first[0].b), n)
		}
		if a.arrived()+b.arrived() != 0 {
			t.Error("a packet arrived without a handshake")
		}
		time.Sleep(rekeyTimeout + rekeyJitter)
		second := p.took()
		if got := types(second); !slices.Equal(got, []byte{typeInitiation, typeResponse, typeTransport}) {
			t.Fatalf("messages %v, want a handshake with the cookie", got)
		}
		if b.arrived() != 1 {
			t.Error("the packet did not arrive")
		}
		// The same message from elsewhere, where the cookie was never sent.
		p.deliver(datagram{9, 2, second[0].b})
		if got := types(p.took()); !slices.Equal(got, []byte{typeInitiation, typeCookie}) {
			t.Errorf("messages %v, want a cookie for the other address", got)
		}
	})
}

func TestInitiationWaitsForThePrefixesOfANewPeer(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, _ *host) {
		c := p.newHost(t, 3)
		err := c.Configure(func() error {
			err := errors.Join(c.AddPeer(a.identity.public, Key{}, testEndpoint(a.n)), a.AddPeer(c.identity.public, Key{}, testEndpoint(c.n)))
			a.Allow(c.identity.public, netip.PrefixFrom(address(c.n), 32))
			a.send(c)
			for range 50_000 { // synctest.Wait would not return while a goroutine waits for the mutex
				runtime.Gosched()
			}
			c.Allow(a.identity.public, netip.PrefixFrom(address(a.n), 32))
			return err
		})
		if n := c.arrived(); err != nil || n != 1 {
			t.Errorf("%d packets arrived, error %v; want the first packet", n, err)
		}
	})
}

func TestManyInitiationsAreLoad(t *testing.T) {
	d := &Device{handshakeQueue: make(chan queuedHandshake, handshakeQueueSize), started: time.Now()}
	for range underLoadQueueSize - 1 {
		d.enqueueHandshake(make([]byte, initiationSize), testEndpoint(1))
	}
	if d.underLoad() {
		t.Errorf("%d messages are load already", underLoadQueueSize-1)
	}
	for range 2 * handshakeQueueSize { // what is too much is dropped, and nobody waits
		d.enqueueHandshake(make([]byte, initiationSize), testEndpoint(1))
	}
	if !d.underLoad() || len(d.handshakeQueue) != handshakeQueueSize {
		t.Errorf("%d messages wait, load is %v", len(d.handshakeQueue), d.underLoad())
	}
}

func TestStandingQueueSparesOnlyItsNewestInitiations(t *testing.T) {
	const waiting = 5 * drainedQueue
	for wait, want := range map[time.Duration]uint64{staleInitiation: 0, 2 * staleInitiation: waiting - drainedQueue} {
		synctest.Test(t, func(t *testing.T) {
			d := &Device{handshakeQueue: make(chan queuedHandshake, handshakeQueueSize), started: time.Now()}
			d.cookieChecker = newCookieChecker(new(Key))
			for range waiting {
				d.enqueueHandshake(append([]byte{typeInitiation}, make([]byte, initiationSize-1)...), testEndpoint(1))
			}
			time.Sleep(wait) // virtual
			close(d.handshakeQueue)
			d.runHandshakeWorker()
			if got := d.drops[dropHandshakeQueue].Load(); got != want {
				t.Errorf("after %v, %d of %d initiations are dropped unread, want %d", wait, got, waiting, want)
			}
		})
	}
}

func TestRecordedInitiationsAreNotAnswered(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, b *host) {
		a.send(b)
		old := p.took()[0]
		time.Sleep(time.Second)
		p.deliver(old)
		if got := types(p.took()); len(got) != 1 {
			t.Errorf("messages %v, want no answer to the same initiation", got)
		}
		a.Restart(b.identity.public)
		time.Sleep(time.Second)
		p.took()
		p.deliver(old)
		if got := types(p.took()); len(got) != 1 {
			t.Errorf("messages %v, want no answer to an older initiation", got)
		}
		a.send(b)
		if b.arrived() != 2 {
			t.Error("the session is gone")
		}
	})
}

// What one peer may say does not become what another one may, neither by the number
// of its session nor by the address in the packet.
func TestPeersCannotSpeakForEachOther(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, b *host) {
		c := p.newHost(t, 3)
		addPeers(t, a, b, c)
		a.send(b)
		c.send(b)
		if got := b.arrived(); got != 2 {
			t.Fatalf("%d packets arrived, want 2", got)
		}
		p.took()
		a.send(b)
		message := p.took()[0]
		b.arrived()
		other := b.peer(c.identity.public).current.Load().localIndex
		binary.LittleEndian.PutUint32(message.b[4:], other)
		binary.LittleEndian.PutUint64(message.b[8:], 1000)
		p.deliver(message)
		a.tun.Outbound <- tuntest.Ping(address(2), address(3)) // from c's network
		if got := b.arrived(); got != 0 {
			t.Errorf("%d packets arrived in the name of another peer", got)
		}
	})
}

func TestKeysOfSilentPeersAreErased(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *network, a, b *host) {
		a.send(b)
		b.arrived()
		peer := b.peer(a.identity.public)
		if peer.current.Load() == nil {
			t.Fatal("no session")
		}
		time.Sleep(eraseAfter + time.Second)
		for _, s := range []*host{a, b} {
			if s.indices.mu.Lock(); len(s.indices.entries) != 0 {
				t.Errorf("%d has %d numbers in use", s.n, len(s.indices.entries))
			}
			s.indices.mu.Unlock()
		}
		peer.mu.Lock()
		defer peer.mu.Unlock()
		if peer.current.Load() != nil || peer.previous != nil || peer.next != nil || peer.handshake != nil {
			t.Errorf("after %v there are keys: %+v", eraseAfter, peer)
		}
	})
}

func TestDeviceThatIsDownIsSilent(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, b *host) {
		a.send(b)
		p.took()
		a.down()
		a.Restart(b.identity.public)
		a.Initiate(b.identity.public)
		a.send(b)
		time.Sleep(time.Minute)
		for _, l := range p.took() {
			if l.from == 1 {
				t.Errorf("sent %x", l.b)
			}
		}
		if err := a.Up(); err != nil {
			t.Fatal(err)
		}
		b.arrived()
		a.send(b)
		if b.arrived() == 0 {
			t.Error("it does not begin again")
		}
	})
}

func TestCountersAreUsedOnce(t *testing.T) {
	s := new(session)
	s.counter.Store(rejectAfterMessages - 100*maxBatch)
	var (
		workers sync.WaitGroup
		mu      sync.Mutex
		used    = make(map[uint64]bool)
	)
	for range 4 {
		workers.Go(func() {
			for n := 1; ; n = n%maxBatch + 1 {
				first, ok := s.reserveCounters(n)
				if !ok {
					return
				}
				mu.Lock()
				for c := first; c < first+uint64(n); c++ {
					if used[c] || c >= rejectAfterMessages {
						t.Errorf("counter %d is given away twice, or too late", c)
					}
					used[c] = true
				}
				mu.Unlock()
			}
		})
	}
	workers.Wait()
	if s.canSend(0) || len(used) < 98*maxBatch {
		t.Errorf("%d counters were given away; can it send: %v", len(used), s.canSend(0))
	}
	s.expire()
	if _, ok := s.reserveCounters(1); ok {
		t.Error("a session that was ended gives away counters")
	}
}

// idlePeers is how many peers are added to see what one costs.
const idlePeers = 500

// maxIdle is what a peer without a session may cost, in bytes.
const maxIdle = 2048

// prefixOf is a /24 for each peer.
func prefixOf(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0}), 24)
}

// idleCost adds peers to a device and returns the memory of one.
func idleCost(t testing.TB, d *Device) uint64 {
	t.Helper()
	keys := make([]Key, idlePeers)
	for i := range keys {
		id, err := newIdentity(Key{1: byte(i), 2: byte(i >> 8), 7: 200, 31: 65})
		if err != nil {
			t.Fatal(err)
		}
		keys[i] = id.public
	}
	before := liveHeap()
	for i, k := range keys {
		if err := d.AddPeer(k, Key{}, testEndpoint(1)); err != nil {
			t.Fatal(err)
		}
		d.Allow(k, prefixOf(i))
	}
	after := liveHeap()
	runtime.KeepAlive(keys)
	return (after - before) / idlePeers
}

func TestIdlePeersCostLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &network{binds: make(map[testEndpoint]*testBind)}
		s := p.newHost(t, 1)
		synctest.Wait() // the device has allocated its buffers
		goroutines := runtime.NumGoroutine()
		if got := idleCost(t, s.Device); got > maxIdle {
			t.Errorf("a peer costs %d bytes, want at most %d", got, maxIdle)
		}
		if got := runtime.NumGoroutine(); got > goroutines {
			t.Errorf("%d goroutines for %d peers", got-goroutines, idlePeers)
		}
	})
}

func BenchmarkIdlePeer(b *testing.B) {
	var bytes uint64
	for b.Loop() {
		p := &network{binds: make(map[testEndpoint]*testBind)}
		s := p.newHost(b, 1)
		bytes = idleCost(b, s.Device)
	}
	b.ReportMetric(float64(bytes), "B/peer")
}

// The confirmations of both sessions are lost, as behind a filter of AES-256-GCM until the pair falls back.
func TestLateConfirmationOfAnExpiredSessionKeepsTheNewerSession(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, b *host) {
		p.losesTransport.Store(true)
		a.send(b)
		time.Sleep(time.Second) // virtual
		b.Restart(a.identity.public)
		synctest.Wait()
		p.losesTransport.Store(false)
		for i, pair := range [][2]*host{{a, b}, {b, a}, {a, b}} {
			pair[0].send(pair[1])
			if n := pair[1].arrived(); n != 1 {
				t.Fatalf("packet %d: %d arrived, want 1", i+1, n)
			}
		}
	})
}
