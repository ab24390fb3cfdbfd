package udp

import (
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Config configures a Bind. The zero value has the defaults.
type Config struct {
	// Offload has the switches of UDP GSO and GRO.
	Offload meshtypes.Offload
	// DSCP copies the DSCP of a batch to the outer header. Otherwise only the ECN field is copied.
	DSCP bool
	// FewSockets opens two send sockets for each address family instead of 32, on Linux. It is for a port that is embedded
	// in another program, shares that program's descriptor limit, and seldom has a backlog to more than two destinations.
	FewSockets bool
	// Files keeps the receiving sockets open for the next process, and has the sockets of the previous process. It may
	// be nil.
	Files Files
	// Overloads, if set, counts CoDel's congestion signals, and CoDel then marks and drops nothing. It is for a reader
	// that slows the senders down by other means, such as smaller TCP receive windows. If the queue still stands two
	// seconds later than usual, the senders count as unresponsive, and their datagrams are dropped all the same.
	Overloads *atomic.Uint64
	// IsData tells data from control datagrams. If IsData is set, data in a standing receive queue is marked with CE
	// or dropped, on Linux.
	IsData func(datagram []byte) bool
	// RTT is the round-trip time to the sender of a datagram, 0 if it is not known. It may be nil.
	RTT func(datagram []byte, from netip.AddrPort) time.Duration

	counters *counters
}

// Counters count the drops and marks in the receive buffers of a Bind since its creation.
type Counters struct {
	Delayed    uint64 // datagrams dropped because of their queueing delay
	Marked     uint64 // datagrams marked with CE because of their queueing delay
	BufferFull uint64 // messages that the kernel dropped; a GRO message counts once
}

type counters struct{ delayed, marked, bufferFull atomic.Uint64 }

// Bind is a UDP port over both address families. It implements conn.Bind and Sender. Create a Bind with New or
// NewBind. All methods are safe for concurrent use, but each receive function is not.
type Bind struct {
	listen opener
	cfg    Config

	mu   sync.Mutex           // held by Open and Close
	open atomic.Pointer[Conn] // nil while the Bind is closed
}

// New returns a closed Bind with the default configuration.
func New() *Bind { return NewBind(Config{}) }

// NewBind returns a closed Bind.
func NewBind(cfg Config) *Bind {
	cfg.counters = new(counters)
	return &Bind{listen: inheritingOpener(cfg.Files), cfg: cfg}
}

// Counters returns the totals so far.
func (b *Bind) Counters() Counters {
	c := b.cfg.counters
	return Counters{Delayed: c.delayed.Load(), Marked: c.marked.Load(), BufferFull: c.bufferFull.Load()}
}

// Open opens the port for every address family of the host, and returns a receive function for each family. See
// Listen for port 0 and for the errors.
func (b *Bind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open.Load() != nil {
		return nil, 0, conn.ErrBindAlreadyOpen
	}
	c, err := openConn(b.listen, netip.AddrPortFrom(netip.Addr{}, port), &b.cfg)
	if err != nil {
		return nil, 0, err
	}
	var fns []conn.ReceiveFunc
	for _, r := range c.Readers() {
		fns = append(fns, r.receive)
	}
	b.open.Store(c)
	return fns, c.LocalAddr().Port(), nil
}

// receive is a conn.ReceiveFunc. A datagram longer than the first buffer is truncated. A datagram that does not
// fit into a later buffer is left for the next call.
func (r *Reader) receive(bufs [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
	if err := r.await(); err != nil {
		return 0, err
	}
	// If bufs belongs to a Batch, it comes with spare buffers. handOver then passes a whole GRO message without a copy,
	// and keeps a spare buffer in exchange. All other datagrams are copied.
	spares := sparesOf(bufs)
	for n := 0; n < len(bufs); {
		if len(spares) > 0 {
			if count := r.handOver(bufs[n:], sizes[n:], eps[n:], &spares[0]); count > 0 {
				spares = spares[1:]
				n += count
				continue
			}
		}
		if n > 0 && !r.nextFits(len(bufs[n]), len(bufs)-n) { // No further datagram is ready, or it does not fit.
			return n, nil
		}
		b, from, err := r.Next()
		if err != nil {
			return 0, err // only the first iteration reads the socket, so no datagram is lost
		}
		sizes[n] = copy(bufs[n], b)
		eps[n] = from
		n++
	}
	return len(bufs), nil
}

// Close closes the port. Receive functions then return net.ErrClosed, even if they are blocked. Closing a closed
// Bind does nothing.
func (b *Bind) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := b.open.Swap(nil)
	if c == nil {
		return nil
	}
	return c.Close()
}

// SetMark sets the firewall mark of outgoing datagrams, on Linux.
func (b *Bind) SetMark(mark uint32) error {
	c := b.open.Load()
	if c == nil {
		return nil
	}
	return c.setMark(mark)
}

// Write is Conn.Write to an Endpoint.
func (b *Bind) Write(bufs [][]byte, to conn.Endpoint, o Options) (Result, error) {
	c, e, err := b.resolve(to)
	if err != nil {
		return All(len(bufs), err) // All datagrams count as lost.
	}
	if !b.cfg.DSCP {
		o.TOS &= ECNMask // The outer header gets only the ECN field.
	}
	return c.Write(bufs, e, o)
}

// Send sends WireGuard messages, and drops the messages that do not fit into the send buffer. Such a drop is not
// an error, because wireguard-go would log every drop.
func (b *Bind) Send(bufs [][]byte, to conn.Endpoint) error {
	_, err := b.Write(bufs, to, Options{Class: ClassOf(bufs)})
	return err
}

// SendBatch implements Sender. It returns how many datagrams it has taken, and the caller keeps the other datagrams.
func (b *Bind) SendBatch(bufs [][]byte, to conn.Endpoint, tos byte) (int, error) {
	r, err := b.Write(bufs, to, Options{Class: Queued, TOS: tos})
	return r.Taken, err
}

// WaitWritable implements Sender. It waits until the send buffer of a destination has room, for 10 ms at most.
func (b *Bind) WaitWritable(to conn.Endpoint) { b.WaitFlow(to, 0) }

// WaitFlow is WaitWritable for an Options.Flow.
func (b *Bind) WaitFlow(to conn.Endpoint, flow uint64) {
	if c, e, err := b.resolve(to); err == nil {
		if s, err := c.socketFor(e); err == nil {
			s.waitWritable(e, flow)
		}
	}
}

// SendWhole sends a control datagram with fragmentation forbidden; see Conn.SendWhole.
func (b *Bind) SendWhole(p []byte, to conn.Endpoint) error {
	c, e, err := b.resolve(to)
	if err != nil {
		return err
	}
	return c.SendWhole(p, e)
}

// resolve returns the open port, and to as an Endpoint of this package.
func (b *Bind) resolve(to conn.Endpoint) (*Conn, *Endpoint, error) {
	e, ok := to.(*Endpoint)
	if !ok {
		return nil, nil, conn.ErrWrongEndpointType
	}
	c := b.open.Load()
	if c == nil {
		return nil, nil, net.ErrClosed
	}
	return c, e, nil
}

// ParseEndpoint parses an address and port.
func (*Bind) ParseEndpoint(s string) (conn.Endpoint, error) {
	to, err := netip.ParseAddrPort(s)
	if err != nil {
		return nil, err
	}
	return EndpointOf(to), nil
}

// BatchSize is the maximum number of datagrams that a receive function returns, and the preferred batch size of
// Send.
func (*Bind) BatchSize() int { return batchSize }
