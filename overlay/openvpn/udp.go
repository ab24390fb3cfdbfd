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

// udpTransport is the UDP transport of a link, on one port. The port may be bound to all local addresses, so the transport
// remembers at which local address each remote host has reached it, and replies from that address.
type udpTransport struct {
	conn      *udp.Conn
	remote    netip.AddrPort // the configured peer; may be invalid
	maxPacket int            // the size of the largest packet that is accepted

	mu           sync.Mutex
	replySources map[netip.AddrPort]replySource // guarded by mu; by remote address
}

// replySource is the local address to which a remote host sends. Replies must come from that address, because a peer that
// is configured with one address accepts no replies from another.
type replySource struct {
	endpoint *udp.Endpoint // the remote address, with the local address as its source
	at       time.Time     // when the last packet arrived at that local address
}

const (
	// maxReplySources bounds the remembered sources, which may be unauthenticated.
	maxReplySources = 64
	// replySourceHold is how long a local address must receive nothing from a host before another local address replaces
	// it. Until then, a spoofed packet to another local address does not change the source of the replies.
	replySourceHold = 5 * time.Second
	// readPause is the pause after an error of reading.
	readPause = 50 * time.Millisecond
)

func listenUDP(_ context.Context, c *Config, remote netip.AddrPort) (transport, error) {
	conn, err := udp.Listen(c.Local)
	if err != nil {
		return nil, fmt.Errorf("listen on udp %s: %w", hostOf(c.Local), err)
	}
	return &udpTransport{conn: conn, remote: remote, maxPacket: c.maxPacket(), replySources: make(map[netip.AddrPort]replySource)}, nil
}

func (t *udpTransport) peer() path { return path{addr: t.remote} }

func (t *udpTransport) local() netip.AddrPort { return t.conn.LocalAddr() }

func (t *udpTransport) serve(ctx context.Context, newReceiver func() receiver) error {
	return t.serveWith(ctx, newReceiver, func(e *udp.Endpoint) path {
		t.recordReplySource(e, time.Now())
		return path{addr: e.AddrPort()}
	})
}

// serveWith runs a goroutine for each reader of the port until the port is closed. It calls pathOf once for the
// consecutive datagrams of one sender.
func (t *udpTransport) serveWith(ctx context.Context, newReceiver func() receiver, pathOf func(*udp.Endpoint) path) error {
	var readers sync.WaitGroup
	for _, r := range t.conn.Readers() {
		readers.Go(func() { t.read(ctx, r, newReceiver(), pathOf) }) // ends with the port
	}
	readers.Wait()
	return fmt.Errorf("receive: %w", net.ErrClosed)
}

// read passes the datagrams of one reader to r, and flushes r after each batch. It ignores empty datagrams.
func (t *udpTransport) read(ctx context.Context, from *udp.Reader, r receiver, pathOf func(*udp.Endpoint) path) {
	var sender path
	var last *udp.Endpoint // the endpoint of sender; nil at the start of a batch
	for {
		p, e, err := from.Next()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			_ = sleep.For(ctx, readPause)
			continue
		case len(p) > t.maxPacket:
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

// recordReplySource records at which local address a packet from a remote host has arrived.
func (t *udpTransport) recordReplySource(e *udp.Endpoint, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before, known := t.replySources[e.AddrPort()]
	if known && before.endpoint.SrcIP() != e.SrcIP() && now.Sub(before.at) < replySourceHold {
		return
	}
	// A full map starts over. The next packet of the real peer restores its entry.
	if !known && len(t.replySources) == maxReplySources {
		clear(t.replySources)
	}
	t.replySources[e.AddrPort()] = replySource{e, now}
}

func (t *udpTransport) send(to path, packets [][]byte, _ bool) (int, error) {
	t.mu.Lock()
	source, known := t.replySources[to.addr]
	if !known {
		source.endpoint = udp.EndpointOf(to.addr)
		if to.addr == t.remote {
			// Reuse this endpoint until the peer sends, because an endpoint remembers which send options the kernel refused.
			t.replySources[to.addr] = source
		}
	}
	t.mu.Unlock()
	return t.conn.Send(packets, source.endpoint)
}

// reject and adopt do nothing, because UDP has no connection to close or to keep.
func (t *udpTransport) reject(path) {}

func (t *udpTransport) adopt(path) {}

func (t *udpTransport) close() { _ = t.conn.Close() }
