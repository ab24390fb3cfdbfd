package link

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Bind is the Port as wireguard-go sees it. Open hands out receive functions
// and Close stops them; the socket stays open until Port.Close.
func (p *Port) Bind() conn.Bind { return &p.bind }

// bind implements conn.Bind, the interface through which wireguard-go uses UDP. The device opens and closes its Bind as
// it likes, but probes and gossip need the socket all the time. The Port therefore owns the socket, and Open and Close
// only decide who reads from it: the device while the bind is open, and Port.Run otherwise.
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

// MaxReceive is the number of buffers that the receive functions can use. BatchSize stays lower, because wireguard-go
// cannot write more than conn.IdealBatchSize packets to its interface.
func (b *bind) MaxReceive() int {
	if b.port.batch == 1 { // the socket returns single datagrams
		return 1
	}
	return udp.WholeRead
}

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
			const flow, tos = 0, 0 // the packets are encrypted, so their inner flows and TOS bytes are unknown
			e.queue.Send(bufs, flow, tos)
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
			b.port.sock.wait(r.endpoint, 0) // SendBatch writes with udp.Options.Flow 0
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
	if !e.ecn.Load() { // the peer would discard a CE mark, so send NotECT (compatibility mode of RFC 6040, section 4.1)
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
