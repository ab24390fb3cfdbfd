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
	// dataQueue is the capacity of the queue for data. Only a fast connection uses all of it; see tunnel.batch.
	dataQueue = 2 * maxBatch
	// tunnel.batch begins at initialBatch, and grows up to maxBatch only while a backlog fills the writes.
	initialBatch, maxBatch = 12, 64
	// A write that takes less than fastWrite adds one to tunnel.batch, and a write that takes more than slowWrite halves it.
	fastWrite, slowWrite = 250 * time.Microsecond, 3 * time.Millisecond
	// largeWrite is a stricter slowWrite, which applies while tunnel.batch is above initialBatch.
	largeWrite = time.Millisecond
	// fullPacket is the size of a full datagram in bytes, for converting tunnel.batch to bytes.
	fullPacket = 1500
	// roomWait is the longest wait of Pool.Wait, as udp.Sender.WaitWritable promises.
	roomWait = 10 * time.Millisecond

	maxRecord = 16 << 10 // the plaintext of a TLS record (RFC 8446, section 5.1)
)

// tunnel is one TLS connection. Senders push datagrams into two queues. One goroutine writes them in batches, control
// datagrams first, and another goroutine reads.
//
// The tunnel keeps its own backlog short, because a datagram cannot overtake the data that is queued here or in the
// kernel. When the data queue is full, the sender keeps its datagrams. They then wait in package egress, which has a
// queue for each flow and serves the flows fairly.
type tunnel struct {
	pool   *Pool
	path   via.Path
	remote netip.AddrPort // the address of the other end

	stop   context.CancelFunc // ends an accepted connection; nil for a dialled connection
	member trust.GatewayID    // see Pool.Identify; guarded by Pool.mu

	control, queued chan *[]byte // the send queues of control datagrams and of data, each in order
	room            loop.Trigger // fired when queued holds at most one batch
	// batch is the maximum number of datagrams in one write. Two batches may be queued, and about one batch is unsent in
	// the kernel. batch follows the rate of the connection (nextBatch), so that this backlog is short at any rate.
	batch atomic.Int32
}

// datagrams has the buffers for queued datagrams.
var datagrams = sync.Pool{New: func() any { return new([]byte) }}

func newTunnel(l *Pool, path via.Path, end netip.AddrPort) *tunnel {
	c := &tunnel{
		pool: l, path: path, remote: end, room: loop.NewTrigger(),
		control: make(chan *[]byte, controlQueue), queued: make(chan *[]byte, dataQueue),
	}
	c.batch.Store(initialBatch)
	return c
}

func (c *tunnel) hasRoom() bool { return len(c.queued) <= int(c.batch.Load()) }

// push queues a copy of a datagram. It reports false if the datagram is data and its queue is full; the caller then
// keeps the datagram. A full queue of control datagrams drops its oldest datagram instead.
func (c *tunnel) push(b []byte, class udp.Class) bool {
	if class != udp.Control && len(c.queued) >= 2*int(c.batch.Load()) {
		return false
	}
	d := datagrams.Get().(*[]byte)
	*d = append((*d)[:0], b...)
	if class != udp.Control {
		return offer(c.queued, d)
	}
	// Make room. The receive must not block, because the writer may empty the queue meanwhile.
	for len(c.control) == controlQueue {
		select {
		case old := <-c.control:
			c.pool.dropped.Add(1)
			datagrams.Put(old)
		default:
		}
	}
	if !offer(c.control, d) { // Another sender has taken the room.
		c.pool.dropped.Add(1)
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
	conn, err := c.pool.connect(ctx, c.remote)
	if err != nil {
		return err
	}
	handshakeCtx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	secured := tls.Client(newTransport(conn), clientConfig())
	if err := errors.Join(secured.HandshakeContext(handshakeCtx), conn.SetReadDeadline(time.Now().Add(idleTime))); err != nil {
		return errors.Join(err, conn.Close())
	}
	admitAll := func([]byte) bool { return true }
	return c.forward(ctx, secured, admitAll)
}

// serve does the TLS handshake of an accepted connection, and forwards until the connection ends. Until the client has
// sent a datagram that passes Config.IsMeshDatagram, nothing is delivered, and Send cannot use the connection.
func (c *tunnel) serve(ctx context.Context, conn *tls.Conn) error {
	if err := conn.SetDeadline(time.Now().Add(greetTime)); err != nil {
		return errors.Join(err, conn.Close())
	}
	if err := conn.HandshakeContext(ctx); err != nil {
		return errors.Join(err, conn.Close())
	}
	known := false
	return c.forward(ctx, conn, func(b []byte) bool {
		if !known && (c.pool.cfg.IsMeshDatagram == nil || c.pool.cfg.IsMeshDatagram(b)) {
			known = true
			c.pool.mu.Lock()
			c.pool.open[c.path] = c
			c.pool.mu.Unlock()
		}
		return known
	})
}

// forward reads and writes until one direction fails or ctx ends. It delivers only the datagrams that admit accepts.
func (c *tunnel) forward(ctx context.Context, conn *tls.Conn, admit func([]byte) bool) error {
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

// read delivers the incoming datagrams. The initial deadline holds until the first datagram is admitted. Admitted
// datagrams then extend the read deadline to idleTime, at most once in a quarter of that time.
func (c *tunnel) read(conn *tls.Conn, tcp *transport, admit func([]byte) bool) error {
	var extended time.Time // when the deadline was last extended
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
		c.pool.cfg.Receive(b, c.path)
	})
	tcp.beforeWait = frames.flush
	return frames.readAll(conn)
}

// write sends what is queued, control datagrams first. An error ends the connection, and the
// reader reports why.
func (c *tunnel) write(ctx context.Context, conn io.Writer, limitUnsent func(bytes int)) {
	var frames []byte
	batch := c.batch.Load()
	limitedFor := int32(0) // the batch for which the kernel's limit of unsent bytes was set
	for {
		if batch != limitedFor {
			limitedFor = batch
			limitUnsent(int(batch+1) * fullPacket)
		}
		frames = frames[:0]
		n := int32(0)
		// Wait for the first datagram, and then take only what is queued already.
		for {
			// The outer select gives control datagrams priority.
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
			frames = binary.BigEndian.AppendUint16(frames, uint16(len(*d))) // Send refuses what is longer
			frames = append(frames, *d...)
			datagrams.Put(d)
			n++
			batchFull := n >= batch || len(frames) >= int(batch)*fullPacket
			if batchFull || len(c.control)+len(c.queued) == 0 {
				break
			}
		}
		if c.hasRoom() {
			c.room.Fire()
		}
		began := time.Now()
		if _, err := conn.Write(frames); err != nil {
			return
		}
		batch = nextBatch(batch, n, time.Since(began))
		c.batch.Store(batch)
	}
}

// nextBatch returns tunnel.batch after a write of some datagrams. A slow write shows that the connection cannot keep up,
// and halves the batch. A fast write adds one. Beyond initialBatch, the write must also have used the whole batch.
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
