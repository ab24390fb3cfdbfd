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

// Endpoint is the virtual endpoint of a peer. WireGuard keeps it permanently, and SetPath decides where it leads.
// A Port has one Endpoint for each gateway.
type Endpoint struct {
	port         *Port
	peer         trust.GatewayID
	path         atomic.Pointer[route] // where the peer's packets go; nil without a path
	leg          atomic.Pointer[route] // a path without a relay, for relayed datagrams while path is relayed (Port.SetLeg)
	use          use
	fragmentSize atomic.Int32 // longer packets are fragmented; 0 turns fragmentation off
	ecn          atomic.Bool  // the peer passes CE marks on (PeerKeys.ECN)

	queue *egress.Outlet // queues the data for a path through a relay or over TLS (bind.Send)

	response atomic.Pointer[[]byte] // a handshake response that waits for a path (keepResponse)
}

// endpointPrefix begins the text of a virtual endpoint.
const endpointPrefix = "peer:"

// EndpointText is the virtual endpoint of a peer as text: what WireGuard's
// configuration takes as endpoint.
func EndpointText(peer trust.GatewayID) string { return endpointPrefix + peer.String() }

// EndpointText calls the package-level function EndpointText.
func (*Port) EndpointText(peer trust.GatewayID) string { return EndpointText(peer) }

// ClearSrc does nothing: the source address is part of the path, which probes validate.
func (*Endpoint) ClearSrc() {}

// SrcToString returns an empty string, because WireGuard does not choose the source address.
func (*Endpoint) SrcToString() string { return "" }

// SrcIP returns the zero address, because WireGuard does not choose the source address.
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

// endpointAddr returns the address that names the path of an endpoint (via.Path.Name), or the zero value for a virtual Endpoint.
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

// endpointLocked returns the virtual endpoint of a gateway, and creates the endpoint on first use.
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
	open *opening   // nil while the bind is closed
}

// opening is the state of the bind from one Open to the next Close.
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

// Open gives the device one receive function for each lane. port must be 0 or the UDP port that the Port already has.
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

// Close stops the receive functions, which then return net.ErrClosed. Only closing a real socket interrupts a blocked
// read, so Close closes the socket and reopens it on the same port before it returns.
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

// SetMark sets the firewall mark of the packets that the socket sends.
func (b *bind) SetMark(mark uint32) error { return b.port.sock.setMark(mark) }

// BatchSize is the most that one call of a receive function or of Send handles.
func (b *bind) BatchSize() int { return b.port.batch }

// ParseEndpoint parses the text of a virtual endpoint. It refuses any other endpoint, such as an IP address.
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

// Send sends WireGuard packets to a peer, or back to where a packet came from.
//
// Without a path, or without room in the send buffer, Send drops and counts the packets. That is no error, because
// WireGuard would log each packet. A TLS connection, including a connection to a relay, holds only a few packets.
// Send therefore queues the data for paths through a relay or over TLS.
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
	taken, _ := s.port.bind.SendBatch(bufs, s.Endpoint, tos) // bind.write counts the losses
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

// write sends packets, and returns how many the socket has taken. It counts the packets that were taken but lost.
func (b *bind) write(bufs [][]byte, to conn.Endpoint, o udp.Options) (int, error) {
	r, err := b.port.sendPackets(bufs, to, o)
	if r.Lost > 0 {
		b.port.counters.packetErrors.Add(uint64(r.Lost))
	}
	return r.Taken, err
}

// sendPackets sends WireGuard packets to an endpoint. For a virtual endpoint, it looks up the path, reports the use of
// the path, and fragments packets that are too long. Without a path, the packets count as taken.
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
	if fits := int(e.fragmentSize.Load()); fits > 0 && longest > fits {
		return p.sendFragmented(bufs, fits, r.endpoint, o)
	}
	return p.sock.write(bufs, r.endpoint, o)
}

// receiver is the state of one receive function of an opening. Only one goroutine uses it.
type receiver struct {
	opening *opening
	lane    *lane
	number  int // the index of lane

	holdsLane  bool             // the receiver has the lane's token
	raw        conn.ReceiveFunc // the socket's receive function for the lane
	generation uint64           // the socket generation to which raw belongs
}

// receive is a conn.ReceiveFunc. It removes the datagrams that are not WireGuard from the batch, by setting their size
// to zero. It returns an error only if the bind or the socket is closed, and retries after other errors, because
// wireguard-go stops reading permanently after an error (RoutineReceiveIncoming).
func (r *receiver) receive(bufs [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
	p := r.opening.port
	if err := r.acquire(); err != nil {
		return 0, err
	}
	if len(r.lane.leftovers) > 0 {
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
		// The socket was closed while the bind is open. If that was a renewal, continue with the new generation.
		if !r.refresh() {
			r.release()
			return 0, err
		}
	}
}

// acquire waits for the lane's token, unless the receiver has it already. It returns net.ErrClosed if the bind or the
// socket is closed.
func (r *receiver) acquire() error {
	if r.opening.isClosed() {
		r.release()
		return net.ErrClosed
	}
	if r.holdsLane {
		return nil
	}
	select {
	case <-r.lane.token:
	case <-r.opening.closed:
		return net.ErrClosed
	case <-r.opening.port.done:
		return net.ErrClosed
	}
	r.holdsLane = true
	if r.opening.isClosed() || !r.refresh() {
		r.release()
		return net.ErrClosed
	}
	return nil
}

// refresh fetches the receive function of the socket's current generation, and reports whether the generation has changed.
func (r *receiver) refresh() bool {
	raw, generation, err := r.opening.port.sock.receiver(r.number)
	if err != nil || generation == r.generation {
		return false
	}
	r.raw = raw
	r.generation = generation
	return true
}

// release returns the lane's token, so that Run or the next opening can read.
func (r *receiver) release() {
	if r.holdsLane {
		r.holdsLane = false
		r.generation = 0
		r.lane.token <- struct{}{}
	}
}
