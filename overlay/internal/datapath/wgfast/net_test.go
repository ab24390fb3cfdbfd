package wgfast

import (
	"bytes"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun/tuntest"
)

// testEndpoint is the endpoint of a device in a test network: number n has 192.0.2.n.
type testEndpoint byte

func (p testEndpoint) ClearSrc()           {}
func (p testEndpoint) SrcToString() string { return "" }
func (p testEndpoint) DstToString() string { return p.DstIP().String() + ":51820" }
func (p testEndpoint) DstToBytes() []byte  { return []byte{byte(p)} }
func (p testEndpoint) DstIP() netip.Addr   { return netip.AddrFrom4([4]byte{192, 0, 2, byte(p)}) }
func (p testEndpoint) SrcIP() netip.Addr   { return netip.Addr{} }

// datagram is a message in the network.
type datagram struct {
	from, to testEndpoint
	b        []byte
}

// network connects the devices of a test. It keeps what was sent.
type network struct {
	mu    sync.Mutex
	binds map[testEndpoint]*testBind
	sent  []datagram

	losesTransport atomic.Bool // only handshakes arrive
}

// testBind is a conn.Bind on that network.
type testBind struct {
	conn.Bind
	network *network
	at      testEndpoint
	in      chan datagram
	closed  chan struct{}
}

func (b *testBind) Open(uint16) ([]conn.ReceiveFunc, uint16, error) {
	closed := make(chan struct{})
	b.closed = closed
	return []conn.ReceiveFunc{func(bufs [][]byte, sizes []int, from []conn.Endpoint) (int, error) {
		select {
		case <-closed:
			return 0, net.ErrClosed
		case l := <-b.in:
			sizes[0], from[0] = copy(bufs[0], l.b), l.from
			return 1, nil
		}
	}}, 51820, nil
}

func (b *testBind) Close() error {
	close(b.closed)
	return nil
}

func (b *testBind) BatchSize() int { return 1 }

func (b *testBind) Send(bufs [][]byte, to conn.Endpoint) error {
	if e, ok := to.(*cipherEndpoint); ok {
		to = e.testEndpoint
	}
	for _, m := range bufs {
		b.network.deliver(datagram{b.at, to.(testEndpoint), bytes.Clone(m)})
	}
	return nil
}

// deliver passes on a datagram as if it came from its sender.
func (p *network) deliver(l datagram) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sent = append(p.sent, l)
	lost := p.losesTransport.Load() && typeOf(l.b) == typeTransport
	if to := p.binds[l.to]; to != nil && !lost {
		to.in <- l
	}
}

// took returns what was sent since the last call.
func (p *network) took() []datagram {
	synctest.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	sent := p.sent
	p.sent = nil
	return sent
}

// plainHost is the number of the one host without Config.AES.
const plainHost = 4

// host is a device with an interface of channels. Number n has 10.n.0.0/16.
type host struct {
	*Device
	n   byte
	tun *tuntest.ChannelTUN
}

func (p *network) newHost(t testing.TB, n byte) *host {
	t.Helper()
	b := &testBind{network: p, at: testEndpoint(n), in: make(chan datagram, 1000)}
	s := &host{n: n, tun: tuntest.NewChannelTUN()}
	var err error
	if s.Device, err = New(Config{Interface: s.tun.TUN(), Bind: b, Private: private(n), AES: n != plainHost}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	if err := s.Up(); err != nil {
		t.Fatal(err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.binds[b.at] = b
	return s
}

// addPeers makes hosts peers of each other.
func addPeers(t testing.TB, hosts ...*host) {
	t.Helper()
	for _, s := range hosts {
		for _, other := range hosts {
			if s == other {
				continue
			}
			if err := s.AddPeer(other.identity.public, Key{}, testEndpoint(other.n)); err != nil {
				t.Fatal(err)
			}
			s.Allow(other.identity.public, netip.PrefixFrom(address(other.n), 16).Masked())
		}
	}
}

func address(n byte) netip.Addr { return netip.AddrFrom4([4]byte{10, n, 0, 1}) }

// send sends a packet from one host to another.
func (s *host) send(to *host) { s.tun.Outbound <- tuntest.Ping(address(to.n), address(s.n)) }

// arrived is how many packets came since the last call.
func (s *host) arrived() (n int) {
	for {
		synctest.Wait()
		select {
		case <-s.tun.Inbound:
			n++
		default:
			return n
		}
	}
}

// inBubble runs a test in virtual time, with hosts 1 and 2 that are peers of each other.
func inBubble(t *testing.T, f func(t *testing.T, p *network, a, b *host)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		p := &network{binds: make(map[testEndpoint]*testBind)}
		a, b := p.newHost(t, 1), p.newHost(t, 2)
		addPeers(t, a, b)
		f(t, p, a, b)
	})
}
