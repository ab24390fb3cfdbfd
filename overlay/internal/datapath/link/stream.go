package link

import (
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"
)

const (
	// streamQueue is how many QUIC packets wait for the reader: 640 kB.
	streamQueue = 512
	// maxSources bounds streamConn.sources. At the bound, all entries are forgotten, which does no harm on a host with a
	// single address.
	maxSources = 1024
)

// StreamConn returns the connection for QUIC, whose addresses are *net.UDPAddr. QUIC shares the gateway's UDP port: each
// of its packets travels in a stream carrier, a datagram that has the mesh's header in front of the QUIC packet.
// The receive queue is bounded: if the reader is too slow, the newest packet is dropped. Close closes the connection
// permanently, and leaves the Port open.
//
// The connection deliberately has no SyscallConn, ReadMsgUDP or WriteMsgUDP, because quic-go would use those methods to
// access the socket directly. Setting buffer sizes does nothing and succeeds.
func (p *Port) StreamConn() net.PacketConn { return &p.stream }

// streamConn is the net.PacketConn of StreamConn. Each Port has exactly one.
type streamConn struct {
	port  *Port
	queue chan streamPacket

	closeOnce sync.Once
	closed    chan struct{}

	deadline deadline

	mu      sync.Mutex                       // guards sources
	sources map[netip.AddrPort]conn.Endpoint // by remote address: replies from the local address that the remote side wrote to
}

// streamPacket is a QUIC packet in the queue. Its buffer comes from the pool packets.
type streamPacket struct {
	pk   *packet
	size int
	from netip.AddrPort
}

func (s *streamConn) init(p *Port) {
	s.port = p
	s.queue = make(chan streamPacket, streamQueue)
	s.closed = make(chan struct{})
	s.sources = make(map[netip.AddrPort]conn.Endpoint)
	s.deadline.init()
}

// push queues a packet that arrived. b is copied.
func (s *streamConn) push(b []byte, from conn.Endpoint) {
	c := &s.port.counters
	addr := endpointAddr(from)
	if len(b) == 0 || !addr.IsValid() {
		c.short.Add(1)
		return
	}
	select {
	case <-s.closed:
		c.noReader.Add(1)
		return
	default:
	}
	pk := packets.Get().(*packet)
	p := streamPacket{pk: pk, size: copy(pk.data[:], b), from: addr}
	s.remember(addr, from)
	select {
	case s.queue <- p:
		c.stream.Add(1)
	default:
		packets.Put(pk)
		c.queueFull.Add(1)
	}
}

// remember stores the endpoint of a received packet, so that WriteTo replies from the same local address.
func (s *streamConn) remember(addr netip.AddrPort, from conn.Endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.sources) >= maxSources {
		clear(s.sources)
	}
	s.sources[addr] = from
}

func (s *streamConn) source(addr netip.AddrPort) (conn.Endpoint, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e, ok := s.sources[addr]
	return e, ok
}

func (s *streamConn) forgetSources() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.sources)
}

// ReadFrom takes the next packet from the queue. The error is net.ErrClosed
// after Close and os.ErrDeadlineExceeded after the read deadline.
func (s *streamConn) ReadFrom(b []byte) (int, net.Addr, error) {
	// A close or an expired deadline has priority over a queued packet.
	select {
	case <-s.closed:
		return 0, nil, net.ErrClosed
	case <-s.port.done:
		return 0, nil, net.ErrClosed
	case <-s.deadline.passed():
		return 0, nil, os.ErrDeadlineExceeded
	default:
	}
	select {
	case p := <-s.queue:
		n := copy(b, p.pk.data[:p.size])
		packets.Put(p.pk)
		return n, net.UDPAddrFromAddrPort(p.from), nil
	case <-s.closed:
		return 0, nil, net.ErrClosed
	case <-s.port.done:
		return 0, nil, net.ErrClosed
	case <-s.deadline.passed():
		return 0, nil, os.ErrDeadlineExceeded
	}
}

// WriteTo sends one packet of at most MaxStream bytes. If the remote side has sent a packet, WriteTo sends from the local
// address at which that packet arrived. A packet that the socket refuses is counted and lost without an error, because
// after any error here quic-go ends the connection without telling the peer (sendQueue.Run).
func (s *streamConn) WriteTo(b []byte, to net.Addr) (int, error) {
	p := s.port
	select {
	case <-s.closed:
		return 0, net.ErrClosed
	default:
	}
	if len(b) > MaxStream {
		p.counters.oversize.Add(1)
		return 0, ErrOversize
	}
	addr := netAddrPort(to)
	if !addr.IsValid() || addr.Port() == 0 {
		return 0, &net.AddrError{Err: "no address", Addr: to.String()}
	}
	pk := packets.Get().(*packet)
	defer packets.Put(pk)
	d := pk.data[:headerLen+len(b)]
	writeHeader(d, typeStream)
	copy(d[headerLen:], b)
	p.tags.put(d)
	e, ok := s.source(addr)
	if !ok {
		e = p.sources.forTraffic(p.sock, addr)
	}
	if err := p.write(pk, d, e, &p.counters.streamSent); err != nil && p.isClosed() {
		return 0, net.ErrClosed
	}
	return len(b), nil
}

// Close ends reading and writing.
func (s *streamConn) Close() error {
	s.closeOnce.Do(func() { close(s.closed) })
	return nil
}

// LocalAddr is the unspecified address with our port.
func (s *streamConn) LocalAddr() net.Addr {
	return &net.UDPAddr{IP: net.IPv6unspecified, Port: int(s.port.LocalPort())}
}

// SetDeadline is SetReadDeadline: writing never waits.
func (s *streamConn) SetDeadline(t time.Time) error { return s.SetReadDeadline(t) }

// SetReadDeadline makes ReadFrom fail from t on, also a call that is already waiting. The zero time removes the deadline.
func (s *streamConn) SetReadDeadline(t time.Time) error {
	s.deadline.set(t)
	return nil
}

// SetWriteDeadline does nothing: writing never waits.
func (*streamConn) SetWriteDeadline(time.Time) error { return nil }

// SetReadBuffer does nothing: the socket has the size that WireGuard needs.
func (*streamConn) SetReadBuffer(int) error { return nil }

// SetWriteBuffer does nothing.
func (*streamConn) SetWriteBuffer(int) error { return nil }

// deadline is a read deadline that can be changed while a reader waits for it.
type deadline struct {
	mu    sync.Mutex // guards the fields below
	timer *time.Timer
	ended chan struct{} // closed when the deadline has passed
}

func (d *deadline) init() { d.ended = make(chan struct{}) }

func (d *deadline) passed() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.ended
}

// set moves the deadline. The channel is replaced only after it was closed, so the new deadline also applies to a reader
// that is already waiting.
func (d *deadline) set(t time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil && !d.timer.Stop() {
		<-d.ended // the timer's function has begun: let it finish
	}
	d.timer = nil
	select {
	case <-d.ended:
		d.ended = make(chan struct{})
	default:
	}
	if t.IsZero() {
		return
	}
	ended := d.ended
	wait := time.Until(t)
	if wait <= 0 {
		close(ended)
		return
	}
	d.timer = time.AfterFunc(wait, func() { close(ended) })
}
