package link

import (
	"context"
	"net"
	"net/netip"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// lined is the endpoint at the other end of a TLS connection. Immutable.
type lined struct{ addr netip.AddrPort }

func (*lined) ClearSrc()             {}
func (*lined) SrcToString() string   { return "" }
func (*lined) SrcIP() netip.Addr     { return netip.Addr{} }
func (e *lined) DstToString() string { return e.addr.String() }
func (e *lined) DstToBytes() []byte  { return addrPortBytes(e.addr) }
func (e *lined) DstIP() netip.Addr   { return e.addr.Addr() }

// Line returns the way over TLS to a gateway that takes such connections at an address;
// the zero value if this Port has none. The connection is made when the way is used.
func (p *Port) Line(server netip.AddrPort) via.Way {
	if p.lines == nil {
		return via.Way{}
	}
	return p.lines.To(server)
}

// HasLines reports whether there are ways over TLS.
func (p *Port) HasLines() bool { return p.lines != nil }

// LineEnd is where a way over TLS leads; the zero value if nobody knows.
func (p *Port) LineEnd(way via.Way) netip.AddrPort {
	if p.lines == nil {
		return netip.AddrPort{}
	}
	return p.lines.End(way)
}

// ServeLines takes TLS connections of other gateways until ctx ends, and closes the
// listener.
func (p *Port) ServeLines(ctx context.Context, listener net.Listener) error {
	return p.lines.Serve(ctx, listener)
}

// tagged reports whether a datagram that is not WireGuard's comes from somebody who knows
// the mesh.
func (p *Port) tagged(b []byte) bool {
	switch {
	case len(b) < headerLen || isWireGuard(b):
		return false
	case b[0] == typeRelay:
		return len(b) > relayAt && p.tags.holds(b[:relayAt])
	default:
		return p.tags.holds(b)
	}
}

// inboxLength is how many datagrams wait for the reader. Then the connections wait.
const inboxLength = 256

// inbox is a lane for what does not come from the socket.
type inbox struct {
	lane  int // its number
	queue chan delivery

	mu         sync.Mutex // guards the fields below
	stop       chan struct{}
	generation uint64
	closed     bool
	ended      chan struct{} // closed by close
}

// delivery is a datagram; its memory is from deliveries.
type delivery struct {
	b    *[]byte
	from *lined
}

var deliveries = sync.Pool{New: func() any { return new([]byte) }}

func newInbox(lane int) *inbox {
	return &inbox{lane: lane, queue: make(chan delivery, inboxLength), stop: make(chan struct{}), generation: 1, ended: make(chan struct{})}
}

// put queues a datagram, and waits if there are too many.
func (i *inbox) put(b []byte, from via.Way) {
	d := delivery{deliveries.Get().(*[]byte), &lined{from.Name()}}
	*d.b = append((*d.b)[:0], b...)
	select {
	case i.queue <- d:
	case <-i.ended:
	}
}

// receiver is that of a socket.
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
		select {
		case <-stop:
			return 0, net.ErrClosed
		case d := <-i.queue:
			return i.fill(d, bufs, sizes, eps), nil
		}
	}, i.generation, nil
}

// fill hands out a datagram and those behind it. One that is too long for its buffer is
// handed out with the size zero, as what is not for the reader.
func (i *inbox) fill(d delivery, bufs [][]byte, sizes []int, eps []conn.Endpoint) int {
	for n := 0; ; {
		sizes[n], eps[n] = 0, d.from
		if len(*d.b) <= len(bufs[n]) {
			sizes[n] = copy(bufs[n], *d.b)
		}
		deliveries.Put(d.b)
		if n++; n == len(bufs) {
			return n
		}
		select {
		case d = <-i.queue:
		default:
			return n
		}
	}
}

// renew ends the receivers so far.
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
