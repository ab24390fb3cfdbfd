package link

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// tlsEndpoint is the endpoint at the other end of a TLS connection or of a second port. Immutable.
type tlsEndpoint struct{ addr netip.AddrPort }

func (*tlsEndpoint) ClearSrc()             {}
func (*tlsEndpoint) SrcToString() string   { return "" }
func (*tlsEndpoint) SrcIP() netip.Addr     { return netip.Addr{} }
func (e *tlsEndpoint) DstToString() string { return e.addr.String() }
func (e *tlsEndpoint) DstToBytes() []byte  { return addrPortBytes(e.addr) }
func (e *tlsEndpoint) DstIP() netip.Addr   { return e.addr.Addr() }

// TLSPath returns the path over TLS to a gateway that listens at an address; the zero value if this Port
// has TLS off. The connection is dialled on first use.
func (p *Port) TLSPath(server netip.AddrPort) via.Path {
	if p.tunnels == nil {
		return via.Path{}
	}
	return p.tunnels.To(server)
}

// HasTLS reports whether paths over TLS are enabled.
func (p *Port) HasTLS() bool { return p.tunnels != nil }

// ProxyError says why the last TLS connection through the HTTP proxy of HTTPS_PROXY failed; nil if it did not.
func (p *Port) ProxyError() error {
	if p.tunnels == nil {
		return nil
	}
	return p.tunnels.ProxyError()
}

// Remote is the remote address of a path over TLS or from a second port; the zero value if unknown.
func (p *Port) Remote(way via.Path) netip.AddrPort {
	if p.tunnels == nil || way.IsSecondPort() {
		return p.secondPorts.find(way).remote
	}
	return p.tunnels.RemoteAddr(way)
}

// ServeTLS accepts TLS connections of other gateways until ctx ends, and closes the listener.
func (p *Port) ServeTLS(ctx context.Context, listener net.Listener) error {
	return p.tunnels.Serve(ctx, listener)
}

// ofMesh reports whether b proves that its sender belongs to the mesh: b has the mesh tag or, for typeRelayData,
// the seal of a peer. A WireGuard message has neither.
func (p *Port) ofMesh(b []byte) bool {
	switch {
	case len(b) < headerLen || isWireGuard(b):
		return false
	case b[0] == typeRelayData:
		return p.authenticate(new(relayBatch), slices.Clone(b)).session != nil
	case b[0] == typeRelay:
		return len(b) > relayAt && p.tags.verify(b[:relayAt])
	default:
		return p.tags.verify(b)
	}
}

// inboxLength is how many datagrams can wait for the reader. When the inbox is full, the connections that fill it block.
const inboxLength = 256

// inbox is the lane for the datagrams that arrive over TLS or at a second port. It has generations, as a socket does.
type inbox struct {
	lane  int // the lane's index
	queue chan delivery
	held  delivery     // the first datagram of the next batch, if its data is set; used by the holder of the lane
	last  *tlsEndpoint // the source of the last datagram, which saves an allocation; used by the holder of the lane

	mu         sync.Mutex    // guards the fields below
	stop       chan struct{} // closed when the current generation ends
	generation uint64
	closed     bool
	ended      chan struct{} // closed by close
}

// delivery is a datagram in the inbox. Its buffer comes from the pool deliveries.
type delivery struct {
	data *[]byte
	from netip.AddrPort
}

var deliveries = sync.Pool{New: func() any { return new([]byte) }}

func newInbox(lane int) *inbox {
	return &inbox{lane: lane, queue: make(chan delivery, inboxLength), stop: make(chan struct{}), generation: 1, ended: make(chan struct{})}
}

// put queues a copy of a datagram. It blocks while the inbox is full and not closed.
func (i *inbox) put(b []byte, from via.Path) {
	d := delivery{deliveries.Get().(*[]byte), from.Name()}
	*d.data = append((*d.data)[:0], b...)
	select {
	case i.queue <- d:
	case <-i.ended:
	}
}

// receiver implements socket.receiver for the inbox's lane.
func (i *inbox) receiver() (conn.ReceiveFunc, uint64, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.closed {
		return nil, 0, net.ErrClosed
	}
	stop := i.stop
	return func(bufs [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
		select {
		case <-stop:
			return 0, net.ErrClosed
		default:
		}
		if d := i.held; d.data != nil {
			i.held = delivery{}
			return i.fill(d, bufs, sizes, eps), nil
		}
		select {
		case <-stop:
			return 0, net.ErrClosed
		case d := <-i.queue:
			return i.fill(d, bufs, sizes, eps), nil
		}
	}, i.generation, nil
}

// fill copies d and the datagrams that are queued behind it into a batch, and returns their number.
// If d is too long for the first buffer, it gets the size zero, which makes the reader skip it.
// A datagram that is too long for a later buffer is held for the next batch.
func (i *inbox) fill(d delivery, bufs [][]byte, sizes []int, eps []conn.Endpoint) int {
	for n := 0; ; {
		if i.last == nil || i.last.addr != d.from {
			i.last = &tlsEndpoint{d.from}
		}
		sizes[n] = 0
		eps[n] = i.last
		if len(*d.data) <= len(bufs[n]) {
			sizes[n] = copy(bufs[n], *d.data)
		}
		deliveries.Put(d.data)
		n++
		if n == len(bufs) {
			return n
		}
		select {
		case d = <-i.queue:
			if len(*d.data) > len(bufs[n]) {
				i.held = d
				return n
			}
		default:
			return n
		}
	}
}

// renew starts a new generation. The earlier receive functions return net.ErrClosed.
func (i *inbox) renew() {
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.closed {
		close(i.stop)
		i.stop = make(chan struct{})
		i.generation++
	}
}

func (i *inbox) close() {
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.closed {
		i.closed = true
		close(i.stop)
		close(i.ended)
	}
}
