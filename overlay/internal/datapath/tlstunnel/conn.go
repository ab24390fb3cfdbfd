package tlstunnel

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// controlQueue is how many control datagrams wait for the connection.
	controlQueue = 128
	// deviceQueue is the same for data, on a fast connection; see tunnel.batch.
	deviceQueue = 2 * maxBatch
	// tunnel.batch begins at initialBatch, and grows up to maxBatch only while a backlog fills the writes.
	initialBatch, maxBatch = 12, 64
	// A write that takes less than fastWrite adds one to tunnel.batch, and a write that takes more than slowWrite halves it.
	fastWrite, slowWrite = 250 * time.Microsecond, 3 * time.Millisecond
	// largeWrite replaces slowWrite above initialBatch.
	largeWrite = time.Millisecond
	fullPacket = 1500
	// roomWait is the longest wait of udp.Sender.WaitWritable.
	roomWait = 10 * time.Millisecond

	maxRecord = 16 << 10 // the plaintext of a TLS record (RFC 8446, section 5.1)
)

// tunnel is one TLS connection.
type tunnel struct {
	of   *Pool
	path via.Path
	end  netip.AddrPort // the address of the other end

	stop   context.CancelFunc // ends an accepted connection; nil for others
	member trust.GatewayID    // see Pool.Identify; guarded by Pool.mu

	control, queued chan *[]byte // each keeps its order
	room            loop.Trigger // queued has at most one batch
	// batch is the most datagrams of one write. Two batches may be queued, and about one is unsent in the kernel. It follows
	// the rate of the connection, so that the backlog stays in the flow queues of package egress.
	batch atomic.Int32
}

var datagrams = sync.Pool{New: func() any { return new([]byte) }}

func newTunnel(l *Pool, way via.Path, end netip.AddrPort) *tunnel {
	c := &tunnel{
		of: l, path: way, end: end, room: loop.NewTrigger(),
		control: make(chan *[]byte, controlQueue), queued: make(chan *[]byte, deviceQueue),
	}
	c.batch.Store(initialBatch)
	return c
}

func (c *tunnel) hasRoom() bool { return len(c.queued) <= int(c.batch.Load()) }

// push queues a datagram, and reports false if it is data that is left to the caller. Of control datagrams the newest are kept.
func (c *tunnel) push(b []byte, class udp.Class) bool {
	if class != udp.Control && len(c.queued) >= 2*int(c.batch.Load()) {
		return false
	}
	d := datagrams.Get().(*[]byte)
	*d = append((*d)[:0], b...)
	if class != udp.Control {
		return offer(c.queued, d)
	}
	for len(c.control) == controlQueue {
		select {
		case old := <-c.control:
			c.of.dropped.Add(1)
			datagrams.Put(old)
		default:
		}
	}
	if !offer(c.control, d) {
		c.of.dropped.Add(1)
	}
	return true
}

// offer queues d if there is room, and frees it if not.
func offer(queue chan<- *[]byte, d *[]byte) bool {
	select {
	case queue <- d:
		return true
	default:
		datagrams.Put(d)
		return false
	}
}

// dial connects and forwards until the connection ends.
func (c *tunnel) dial(ctx context.Context) error {
	conn, err := c.of.connect(ctx, c.end)
	if err != nil {
		return err
	}
	making, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	secured := tls.Client(newTransport(conn), clientConfig())
	if err := errors.Join(secured.HandshakeContext(making), conn.SetReadDeadline(time.Now().Add(idleTime))); err != nil {
		return errors.Join(err, conn.Close())
	}
	return c.pump(ctx, secured, func([]byte) bool { return true })
}

// serve is dial for an accepted connection. It becomes a return path once the client has sent a
// datagram with the tag of the mesh.
func (c *tunnel) serve(ctx context.Context, conn *tls.Conn) error {
	if err := conn.SetDeadline(time.Now().Add(greetTime)); err != nil {
		return errors.Join(err, conn.Close())
	}
	if err := conn.HandshakeContext(ctx); err != nil {
		return errors.Join(err, conn.Close())
	}
	known := false
	return c.pump(ctx, conn, func(b []byte) bool {
		if !known && (c.of.cfg.Ours == nil || c.of.cfg.Ours(b)) {
			known = true
			c.of.mu.Lock()
			c.of.open[c.path] = c
			c.of.mu.Unlock()
		}
		return known
	})
}

// pump reads and writes until one of them fails or ctx ends.
func (c *tunnel) pump(ctx context.Context, conn *tls.Conn, admit func([]byte) bool) error {
	ctx, stop := context.WithCancel(ctx)
	tcp := conn.NetConn().(*transport)
	var writer sync.WaitGroup
	writer.Go(func() { // ends with ctx or the connection
		defer stop()
		c.write(ctx, batchWriter{conn, tcp}, tcp.socket.limitUnsent)
	})
	context.AfterFunc(ctx, func() { _ = tcp.Close() }) // ends what reads and writes
	err := c.read(conn, tcp, admit)
	stop()
	writer.Wait()
	return err
}

// read delivers the incoming datagrams. Until the first datagram is admitted, the deadline of the greeting holds.
func (c *tunnel) read(conn *tls.Conn, tcp *transport, admit func([]byte) bool) error {
	var extended time.Time
	frames := newFrameReader(func(b []byte) {
		if !admit(b) {
			return
		}
		if extended.IsZero() || time.Since(extended) > idleTime/4 {
			extended = time.Now()
			// These calls fail only on a closed connection, which the next read reports.
			_ = conn.SetReadDeadline(extended.Add(idleTime))
			_ = conn.SetWriteDeadline(time.Time{})
		}
		c.of.cfg.Receive(b, c.path)
	})
	tcp.beforeWait = frames.flush
	return frames.readAll(conn)
}

// write sends what is queued, control datagrams first. An error ends the connection, and the
// reader reports why.
func (c *tunnel) write(ctx context.Context, conn io.Writer, limitUnsent func(bytes int)) {
	var record []byte
	for batch, limited := c.batch.Load(), int32(0); ; c.batch.Store(batch) {
		if batch != limited {
			limited = batch
			limitUnsent(int(batch+1) * fullPacket)
		}
		record = record[:0]
		n := int32(0)
		for ; n == 0 || n < batch && len(record) < int(batch)*fullPacket && len(c.control)+len(c.queued) > 0; n++ {
			var d *[]byte
			select {
			case d = <-c.control:
			default:
				select {
				case <-ctx.Done():
					return
				case d = <-c.control:
				case d = <-c.queued:
				}
			}
			record = append(binary.BigEndian.AppendUint16(record, uint16(len(*d))), *d...) // Send refuses what is longer
			datagrams.Put(d)
		}
		if c.hasRoom() {
			c.room.Fire()
		}
		began := time.Now()
		if _, err := conn.Write(record); err != nil {
			return
		}
		batch = nextBatch(batch, n, time.Since(began))
	}
}

// nextBatch returns tunnel.batch after a write of some datagrams.
func nextBatch(batch, written int32, took time.Duration) int32 {
	switch {
	case took > slowWrite:
		return max(batch/2, 1)
	case took > largeWrite && batch > initialBatch:
		return max(batch/2, initialBatch)
	case took < fastWrite && (batch < initialBatch || written == batch):
		return min(batch+1, maxBatch)
	}
	return batch
}
