package openvpn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// udpTransport is one UDP port.
type udpTransport struct {
	conn   *udp.Conn
	remote netip.AddrPort
	max    int

	mu    sync.Mutex
	asked map[netip.AddrPort]askedAt // guarded by mu
}

// askedAt is the local address that a remote host sends to: a peer that was configured with one
// address accepts no replies from another.
type askedAt struct {
	from *udp.Endpoint
	at   time.Time // of the last packet there
}

const (
	// maxAsked bounds the remembered sources, which may be unauthenticated.
	maxAsked = 64
	// askedFor is how long an address of ours is silent before another one takes
	// its place. Until then a forged packet to that one moves nothing.
	askedFor = 5 * time.Second
	// readPause is the pause after an error of reading.
	readPause = 50 * time.Millisecond
)

func listenUDP(_ context.Context, c *Config, remote netip.AddrPort) (transport, error) {
	conn, err := udp.Listen(c.Local)
	if err != nil {
		return nil, fmt.Errorf("listen on udp %s: %w", hostOf(c.Local), err)
	}
	return &udpTransport{conn: conn, remote: remote, max: c.maxPacket(), asked: make(map[netip.AddrPort]askedAt)}, nil
}

func (t *udpTransport) peer() path { return path{addr: t.remote} }

func (t *udpTransport) local() netip.AddrPort { return t.conn.LocalAddr() }

func (t *udpTransport) serve(ctx context.Context, newReceiver func() receiver) error {
	return t.serveWith(ctx, newReceiver, func(e *udp.Endpoint) path {
		t.note(e, time.Now())
		return path{addr: e.AddrPort()}
	})
}

// serveWith calls pathOf once for the consecutive datagrams of one sender.
func (t *udpTransport) serveWith(ctx context.Context, newReceiver func() receiver, pathOf func(*udp.Endpoint) path) error {
	var readers sync.WaitGroup
	for _, r := range t.conn.Readers() {
		readers.Go(func() { t.read(ctx, r, newReceiver(), pathOf) }) // ends with the port
	}
	readers.Wait()
	return fmt.Errorf("receive: %w", net.ErrClosed)
}

func (t *udpTransport) read(ctx context.Context, from *udp.Reader, r receiver, pathOf func(*udp.Endpoint) path) {
	var sender path
	var last *udp.Endpoint // of this batch
	for {
		p, e, err := from.Next()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			_ = sleep.For(ctx, readPause)
			continue
		case len(p) > t.max:
			r.drop(ReasonOversize)
		case len(p) > 0:
			if e != last {
				sender = pathOf(e)
				last = e
			}
			r.packet(sender, p)
		}
		if !from.More() {
			r.flush()
			last = nil
		}
	}
}

// note remembers which address of ours a packet came to.
func (t *udpTransport) note(e *udp.Endpoint, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before, known := t.asked[e.AddrPort()]
	if known && before.from.SrcIP() != e.SrcIP() && now.Sub(before.at) < askedFor {
		return
	}
	if !known && len(t.asked) == maxAsked {
		clear(t.asked)
	}
	t.asked[e.AddrPort()] = askedAt{e, now}
}

func (t *udpTransport) send(to path, packets [][]byte, _ bool) (int, error) {
	t.mu.Lock()
	asked, known := t.asked[to.addr]
	if !known {
		asked.from = udp.EndpointOf(to.addr)
		if to.addr == t.remote {
			t.asked[to.addr] = asked // until it writes: see udp.Endpoint
		}
	}
	t.mu.Unlock()
	return t.conn.Send(packets, asked.from)
}

func (t *udpTransport) reject(path) {}

func (t *udpTransport) adopt(path) {}

func (t *udpTransport) close() { _ = t.conn.Close() }
