package link

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Endpoint is the virtual endpoint of a peer: WireGuard keeps it for ever, and SetPath decides where
// it leads. One per gateway and Port.
type Endpoint struct {
	port *Port
	peer trust.GatewayID
	path atomic.Pointer[route]
	leg  atomic.Pointer[route] // see Port.SetLeg
	use  use
	fits atomic.Int32 // longer packets are fragmented; 0: none are
	ecn  atomic.Bool  // PeerKeys.ECN

	queue *egress.Outlet // see bind.Send

	response atomic.Pointer[[]byte] // see keepResponse
}

// endpointPrefix begins the text of a virtual endpoint.
const endpointPrefix = "peer:"

// EndpointText is the virtual endpoint of a peer as text: what WireGuard's
// configuration takes as endpoint.
func EndpointText(peer trust.GatewayID) string { return endpointPrefix + peer.String() }

// EndpointText is the function of the same name.
func (*Port) EndpointText(peer trust.GatewayID) string { return EndpointText(peer) }

// ClearSrc does nothing: the source address is part of the path, which probes validate.
func (*Endpoint) ClearSrc() {}

// SrcToString is empty: WireGuard has no say in the source.
func (*Endpoint) SrcToString() string { return "" }

// SrcIP is not valid, as SrcToString.
func (*Endpoint) SrcIP() netip.Addr { return netip.Addr{} }

// DstToString is the address of the path, for people and for programs that read
// WireGuard's configuration. Without a path it is 0.0.0.0:0, which they can
// parse.
func (e *Endpoint) DstToString() string { return e.addr().String() }

// DstToBytes is the address of the path.
func (e *Endpoint) DstToBytes() []byte { return addrPortBytes(e.addr()) }

// DstIP is the address of the path.
func (e *Endpoint) DstIP() netip.Addr { return e.addr().Addr() }

func (e *Endpoint) addr() netip.AddrPort {
	if r := e.path.Load(); r != nil {
		return r.path.Name()
	}
	return netip.AddrPortFrom(netip.IPv4Unspecified(), 0)
}

// pathOf is the return path of a received datagram.
func pathOf(e conn.Endpoint) via.Path { return via.Named(endpointAddr(e)) }

// endpointAddr is the address that names that path.
func endpointAddr(e conn.Endpoint) netip.AddrPort {
	switch e := e.(type) {
	case *udp.Endpoint:
		return e.AddrPort()
	case *packetEndpoint:
		return e.addr
	case *relayed:
		return e.addr
	case *tlsEndpoint:
		return e.addr
	}
	return netip.AddrPort{}
}

func (p *Port) endpointLocked(id trust.GatewayID) *Endpoint {
	e := p.endpoints[id]
	if e == nil {
		e = &Endpoint{port: p, peer: id}
		e.queue = p.egress.NewOutlet(peerSink{e})
		p.endpoints[id] = e
	}
	return e
}

// Bind is the Port as wireguard-go sees it. Open hands out receive functions
// and Close stops them; the socket stays open until Port.Close.
func (p *Port) Bind() conn.Bind { return &p.bind }

// bind implements conn.Bind.
type bind struct {
	port *Port

	mu   sync.Mutex // guards open; Open and Close are rare
	open *opening
}

// opening is the time between an Open and the next Close.
type opening struct {
	port   *Port
	closed chan struct{}
}

func (o *opening) isClosed() bool {
	select {
	case <-o.closed:
		return true
	case <-o.port.done:
		return true
	default:
		return false
	}
}

// Open gives the receive functions to the device. The port is the one that the
// Port has; another one cannot be asked for.
func (b *bind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	p := b.port
	if port != 0 && port != p.LocalPort() {
		return nil, 0, fmt.Errorf("listen on port %d: the mesh uses port %d", port, p.LocalPort())
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if p.isClosed() {
		return nil, 0, net.ErrClosed
	}
	if b.open != nil {
		return nil, 0, conn.ErrBindAlreadyOpen
	}
	b.open = &opening{port: p, closed: make(chan struct{})}
	p.setDevice(true)
	fns := make([]conn.ReceiveFunc, len(p.lanes))
	for i := range fns {
		r := &receiver{opening: b.open, lane: p.lanes[i], number: i}
		fns[i] = r.receive
	}
	return fns, p.LocalPort(), nil
}

// Close stops the receive functions; they return net.ErrClosed. On a real socket that
// takes closing it, and it is opened again on the same port before Close
// returns.
func (b *bind) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == nil {
		return nil
	}
	close(b.open.closed)
	b.open = nil
	b.port.setDevice(false)
	if b.port.isClosed() {
		return nil
	}
	err := b.port.sock.renew()
	if errors.Is(err, net.ErrClosed) && b.port.isClosed() {
		return nil
	}
	return err
}

// SetMark marks what the socket sends.
func (b *bind) SetMark(mark uint32) error { return b.port.sock.setMark(mark) }

// BatchSize is the most that one call of a receive function or of Send handles.
func (b *bind) BatchSize() int { return b.port.batch }

// ParseEndpoint reads the text of a virtual endpoint; there are no others.
func (b *bind) ParseEndpoint(s string) (conn.Endpoint, error) {
	text, ok := strings.CutPrefix(s, endpointPrefix)
	if !ok {
		return nil, fmt.Errorf("endpoint %q: want %s and a gateway id: paths are found by probes, not configured", s, endpointPrefix)
	}
	id, err := trust.ParseGatewayID(text)
	if err != nil {
		return nil, fmt.Errorf("endpoint %q: %w", s, err)
	}
	b.port.mu.Lock()
	defer b.port.mu.Unlock()
	return b.port.endpointLocked(id), nil
}

// Send sends packets of WireGuard to a peer, or back to where a packet came
// from. Without a path or room in the send buffer they are dropped, as a network does; that is counted and
// no error, because WireGuard would log each. A TLS connection, also that to a relay, holds only
// a few packets, so data for relayed paths and TLS is queued.
func (b *bind) Send(bufs [][]byte, to conn.Endpoint) error {
	if e, ok := to.(*Endpoint); ok && udp.ClassOf(bufs) == udp.Data {
		if r := e.path.Load(); r != nil && (r.path.IsRelayed() || r.path.IsTLS()) {
			e.queue.Send(bufs, 0, 0)
			return nil
		}
	}
	taken, err := b.write(bufs, to, udp.Options{Class: udp.ClassOf(bufs)})
	if taken < len(bufs) {
		b.port.counters.sendBufferFull.Add(uint64(len(bufs) - taken))
	}
	return err
}

// peerSink is the egress.Sink of Endpoint.queue.
type peerSink struct{ *Endpoint }

func (s peerSink) Write(bufs [][]byte, tos byte) int {
	taken, _ := s.port.bind.SendBatch(bufs, s.Endpoint, tos) // counted
	return taken
}

func (s peerSink) Wait() { s.port.bind.WaitWritable(s.Endpoint) }

// SendBatch implements udp.Sender.
func (b *bind) SendBatch(bufs [][]byte, to conn.Endpoint, tos byte) (int, error) {
	return b.write(bufs, to, udp.Options{Class: udp.Queued, TOS: tos})
}

// WaitWritable implements udp.Sender.
func (b *bind) WaitWritable(to conn.Endpoint) {
	if e, ok := to.(*Endpoint); ok {
		if r := e.path.Load(); r != nil {
			b.port.sock.wait(r.endpoint, 0)
		}
	}
}

// write returns how many packets were taken, and counts those of them that are lost.
func (b *bind) write(bufs [][]byte, to conn.Endpoint, o udp.Options) (int, error) {
	r, err := b.port.sendPackets(bufs, to, o)
	if r.Lost > 0 {
		b.port.counters.packetErrors.Add(uint64(r.Lost))
	}
	return r.Taken, err
}

func (p *Port) sendPackets(bufs [][]byte, to conn.Endpoint, o udp.Options) (udp.Result, error) {
	e, ok := to.(*Endpoint)
	if !ok {
		return p.sock.write(bufs, to, o)
	}
	r := e.path.Load()
	if r == nil {
		if !e.keepResponse(bufs) {
			p.counters.noPath.Add(uint64(len(bufs)))
		}
		return udp.All(len(bufs), nil)
	}
	if !e.ecn.Load() { // compatibility mode of RFC 6040, section 4.1
		o.TOS &^= udp.ECNMask
	}
	longest := 0
	for _, b := range bufs {
		longest = max(longest, len(b))
	}
	e.Sent(longest)
	if fits := int(e.fits.Load()); fits > 0 && longest > fits {
		return p.sendFragmented(bufs, fits, r.endpoint, o)
	}
	return p.sock.write(bufs, r.endpoint, o)
}

// receiver is one receive function of an opening. Used by one goroutine.
type receiver struct {
	opening *opening
	lane    *lane
	number  int

	holds      bool // the lane
	raw        conn.ReceiveFunc
	generation uint64
}

// receive is a conn.ReceiveFunc: what is not WireGuard is taken out of the
// batch by setting its size to zero. It ends with the socket alone: wireguard-go
// stops reading for good after an error (RoutineReceiveIncoming).
func (r *receiver) receive(bufs [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
	p := r.opening.port
	if err := r.acquire(); err != nil {
		return 0, err
	}
	if len(r.lane.left) > 0 {
		return r.lane.take(bufs, sizes, eps), nil
	}
	for failed := 1; ; failed++ {
		n, err := r.raw(bufs, sizes, eps)
		if err == nil {
			p.demux(bufs, sizes[:n], eps)
			return n, nil
		}
		if r.opening.isClosed() {
			r.release()
			return 0, net.ErrClosed
		}
		if !errors.Is(err, net.ErrClosed) {
			p.afterReadError(failed, err, r.opening.closed)
			continue
		}
		if !r.refresh() { // else the socket was renewed for another reason than closing us
			r.release()
			return 0, err
		}
	}
}

// acquire waits until the lane is ours, once.
func (r *receiver) acquire() error {
	if r.opening.isClosed() {
		r.release()
		return net.ErrClosed
	}
	if r.holds {
		return nil
	}
	select {
	case <-r.lane.turn:
	case <-r.opening.closed:
		return net.ErrClosed
	case <-r.opening.port.done:
		return net.ErrClosed
	}
	r.holds = true
	if r.opening.isClosed() || !r.refresh() {
		r.release()
		return net.ErrClosed
	}
	return nil
}

// refresh takes the receive function of the present generation of the socket
// and reports whether it is another than before.
func (r *receiver) refresh() bool {
	raw, generation, err := r.opening.port.sock.receiver(r.number)
	if err != nil || generation == r.generation {
		return false
	}
	r.raw = raw
	r.generation = generation
	return true
}

func (r *receiver) release() {
	if r.holds {
		r.holds = false
		r.generation = 0
		r.lane.turn <- struct{}{}
	}
}
