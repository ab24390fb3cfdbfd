package openvpn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// openServerTransport opens the transport that all clients of a Server share. It builds on the transports of an Endpoint,
// which serve a single peer. Their method adopt, which reports an authenticated path, closes the peer's previous TCP
// connection. The adopt of a server keeps all other connections.
func openServerTransport(ctx context.Context, c *Config) (transport, error) {
	tr, err := openTransport(ctx, c, netip.AddrPort{})
	switch t := tr.(type) {
	case *udpTransport:
		return &serverUDP{udpTransport: t, endpoints: make(map[path]*udp.Endpoint)}, nil
	case *tcpTransport:
		return &serverTCP{tcpTransport: t, timeout: c.TLS.HandshakeTimeout}, nil
	}
	return tr, err
}

// clientTransport is the transport of the server, as the link of one client uses it.
type clientTransport struct {
	transport
	client *client
}

// send never waits, so that a slow client does not delay the other clients.
func (t clientTransport) send(to path, packets [][]byte, _ bool) (int, error) {
	return t.transport.send(to, packets, false)
}

// adopt records the outer address from which the client has authenticated, for example after it has roamed.
func (t clientTransport) adopt(to path) { t.client.server.clients.move(t.client, to) }

// close leaves the shared transport open. A client's TCP connection ends after exitTimeout, so that a TLS alert can still be sent.
func (t clientTransport) close() {
	if stream := t.client.path().conn; stream != nil {
		_ = stream.conn.SetReadDeadline(time.Now().Add(exitTimeout))
	}
}

// serverUDP is the UDP transport of a Server. Each path has the local address to reply from, so the transport keeps no
// state for an unauthenticated sender.
type serverUDP struct {
	*udpTransport
	endpoints map[path]*udp.Endpoint // guarded by mu; a cache, because an endpoint remembers refused send options
}

func (t *serverUDP) serve(ctx context.Context, newReceiver func() receiver) error {
	coalescing := func() receiver { return &coalescingReceiver{receiver: newReceiver()} }
	return t.serveWith(ctx, coalescing, func(e *udp.Endpoint) path { return path{addr: e.AddrPort(), local: e.SrcIP()} })
}

func (t *serverUDP) send(to path, packets [][]byte, _ bool) (int, error) {
	t.mu.Lock()
	e := t.endpoints[to]
	if e == nil {
		e = udp.NewEndpoint(to.addr, to.local)
		// No entry is removed when its client leaves, so the cache starts over when it is full.
		if len(t.endpoints) == 2*MaxClients {
			clear(t.endpoints)
		}
		// The server's reset goes to an address that may be spoofed, and that must not fill the cache.
		if packets[0][0]>>3 != opResetServer {
			t.endpoints[to] = e
		}
	}
	t.mu.Unlock()
	return t.conn.Send(packets, e)
}

// serverTCP is the TCP transport of a Server. A connection is a candidate until its client has authenticated. Candidates
// have a timeout, and their number is limited. The transport keeps every authenticated connection.
type serverTCP struct {
	*tcpTransport
	timeout time.Duration // how long a candidate may take to authenticate
}

// serve accepts connections until the listener is closed. The connections outlive ctx, so that a server that stops can
// still tell its clients to reconnect.
func (t *serverTCP) serve(ctx context.Context, newReceiver func() receiver) error {
	defer t.wg.Wait()
	listening, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	for {
		conn, err := t.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return fmt.Errorf("accept: %w", err)
		}
		if err != nil { // no file descriptor is left, for example
			_ = sleep.For(listening, acceptPause)
			continue
		}
		stream := newStreamConn(conn)
		stream.local = addrPortOf(conn.LocalAddr()).Addr().Unmap()
		r := newReceiver().(*serverReceiver)
		t.addCandidate(stream, r)
		t.wg.Go(stream.write) // ends with the stream, as does the reader
		t.wg.Go(func() {
			defer context.AfterFunc(listening, stream.close)()
			if reason := stream.read(t.maxPacket, r); reason != 0 {
				r.drop(reason)
			}
			r.hangUp()
			t.forget(stream)
		})
	}
}

// addCandidate starts the timeout of a new connection. If there are too many candidates, it closes the oldest candidate of
// the busiest source.
func (t *serverTCP) addCandidate(stream *streamConn, r receiver) {
	_ = stream.conn.SetReadDeadline(time.Now().Add(t.timeout))
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.candidates) == maxHandshakes {
		i := oldestOfBusiestSource(t.candidates, func(s *streamConn) path { return path{addr: s.remote} })
		t.candidates[i].close()
		t.candidates = slices.Delete(t.candidates, i, i+1)
		r.drop(ReasonLimit)
	}
	t.candidates = append(t.candidates, stream)
}

// adopt marks a connection as authenticated: the connection loses its timeout and cannot be evicted.
func (t *serverTCP) adopt(p path) {
	_ = p.conn.conn.SetReadDeadline(time.Time{})
	t.mu.Lock()
	defer t.mu.Unlock()
	t.candidates = slices.DeleteFunc(t.candidates, func(s *streamConn) bool { return s == p.conn })
}
