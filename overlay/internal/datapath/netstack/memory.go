package netstack

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/planetmesh/planetmesh/internal/system/memlimit"
)

const (
	// defaultMemory lets seven buffers grow to maxBuffer at once.
	defaultMemory = 128 << 20
	// Every connection has these buffers, whatever the limit. The receive buffer is Linux' default (tcp_rmem in tcp(7)).
	// gVisor offers half of it as the window.
	minSendBuffer    = 64 << 10
	minReceiveBuffer = 128 << 10
	// bulkBuffer is what a buffer grows to at once in a bulk transfer: gVisor's default, from which it tunes quickly.
	bulkBuffer = 1 << 20
	// bulkRead is how many bytes without a Write in between make a bulk transfer.
	bulkRead = 16 << 10
	// idleCheckPause is the least time between two searches for idle buffers.
	idleCheckPause = time.Second
)

// memory limits the sum by which the TCP buffers of a stack exceed their minimum. gVisor limits only each buffer.
//
// Each buffer is charged for its bytes above the minimum. The charge of a buffer may be as large as the memory that then
// stays free. With a limit of 12 MiB, one busy buffer gets 6 MiB, and two busy buffers converge to 4 MiB each. So new
// connections find room, and busy connections get equal shares (Choudhury and Hahne, "Dynamic queue length thresholds
// for shared-memory packet switches").
type memory struct {
	limit, used atomic.Int64              // in bytes; used is the sum of tcpBuffer.charged
	checked     atomic.Pointer[time.Time] // the time of the last search for idle buffers

	overloads *atomic.Uint64 // see SetOverloads; nil: none

	mu sync.Mutex // held while used changes; guards tcpBuffer.released
}

// tcpBuffer is the accounting for the send or the receive buffer of a connection. gVisor has the buffer itself. Each
// Read and Write lets gVisor tune the size, cuts the size down to allowedSize, and charges the result to memory.
type tcpBuffer struct {
	minSize  int64        // the size that the buffer always may have, and that is not charged
	wanted   int64        // the size that the buffer would have without a limit; guarded by direction.lock
	charged  atomic.Int64 // the buffer's part of memory.used
	active   atomic.Bool  // the buffer was used since the last search for idle buffers
	fixed    atomic.Bool  // the program has set the size
	released bool         // the buffer is never charged again
}

// SetMemoryLimit limits the growth of all TCP buffers together, in bytes. Zero means 128 MiB, or less on a small machine.
func (s *Stack) SetMemoryLimit(bytes int) {
	s.memory.limit.Store(int64(cmp.Or(bytes, memlimit.Scale(defaultMemory))))
}

// SetOverloads makes the receive windows shrink whenever counter rises. The reader of the UDP socket raises the counter
// when incoming packets queue for the CPU, which is an overload. Call SetOverloads before the first connection.
//
// A drop would slow the sender down as well, but at a higher cost. While a gVisor sender repairs a loss, each ACK makes it
// walk its whole window (SetPipe in pkg/tcpip/transport/tcp), and the stream stalls if the window is large.
func (s *Stack) SetOverloads(counter *atomic.Uint64) { s.memory.overloads = counter }

// receiveCeiling returns the largest size that the receive buffer may have after a Read of n bytes. size is the present
// size. The ceiling works like a congestion window. An overload (see SetOverloads) lowers the ceiling by a quarter, at
// most once for each window of data (RFC 3168, section 6.1.2). The ceiling recovers by a sixteenth with each window.
func (c *tcpConn) receiveCeiling(size int64, n int) int64 {
	c.untilDecrease -= int64(n)
	if counter := c.stack.memory.overloads; counter != nil && counter.Load() != c.overloads {
		c.overloads = counter.Load()
		firstCall := c.ceiling == 0 // The overloads so far are older than the connection's first Read.
		if !firstCall && c.untilDecrease <= 0 {
			c.ceiling = max(min(c.ceiling, size)*3/4, bulkBuffer)
			c.untilDecrease = c.ceiling / 2 // The window is half of the buffer.
		}
	}
	// The ceiling starts at maxBuffer. A window is half of the ceiling, so n/8 adds up to a sixteenth for each window.
	c.ceiling = min(cmp.Or(c.ceiling, maxBuffer)+int64(n/8), maxBuffer)
	return c.ceiling
}

// charge accounts for a buffer that may hold size bytes.
func (m *memory) charge(b *tcpBuffer, size int64) {
	extra := max(size-b.minSize, 0)
	if extra == b.charged.Load() {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !b.released {
		m.used.Add(extra - b.charged.Swap(extra))
	}
}

// release permanently stops charging for a buffer, because its connection has ended or the program has set its size.
func (m *memory) release(b *tcpBuffer) {
	m.mu.Lock()
	defer m.mu.Unlock()
	b.released = true
	m.used.Add(-b.charged.Swap(0))
}

// allowedSize returns the size that a buffer should have: the wanted size, but at most the minimum plus half of the
// memory that other buffers leave free. size is the present size, which gVisor's tuning may have raised.
func (s *Stack) allowedSize(b *tcpBuffer, size int64) int64 {
	b.active.Store(true)
	b.wanted = max(b.wanted, size)
	if b.wanted-b.minSize > b.charged.Load() { // The buffer wants to grow, so reclaim the memory of idle buffers.
		s.checkIdleBuffers()
	}
	free := s.memory.limit.Load() - s.memory.used.Load() + b.charged.Load()
	return min(b.wanted, b.minSize+max(free/2, 0))
}

// checkIdleBuffers stops charging for buffers that are empty and unused. An idle receive buffer keeps its size, because
// TCP should not shrink a window that it has offered (RFC 9293, section 3.8.6). The buffer is charged again once it has data.
func (s *Stack) checkIdleBuffers() {
	last := s.memory.checked.Load()
	if last != nil && time.Since(*last) < idleCheckPause {
		return
	}
	if !s.memory.checked.CompareAndSwap(last, new(time.Now())) { // Another goroutine does the search.
		return
	}
	s.mu.Lock()
	conns := slices.Collect(maps.Values(s.conns))
	s.mu.Unlock()
	for _, c := range conns {
		c.checkIdleSendBuffer()
		c.checkIdleReceiveBuffer()
	}
}

// checkIdleSendBuffer stops charging for a send buffer that was not used since the last search, once the queued data
// fits into the minimum size.
func (c *tcpConn) checkIdleSendBuffer() {
	b := &c.sendBuffer
	wasActive := b.active.Swap(false)
	if !wasActive && b.charged.Load() > 0 && !c.sending() && c.sendQueueBelow(b.minSize) {
		c.stack.memory.charge(b, 0)
	}
}

// checkIdleReceiveBuffer updates the charge of a receive buffer that was not read since the last search. The buffer
// costs its full size if it has data, and nothing if it is empty.
func (c *tcpConn) checkIdleReceiveBuffer() {
	b := &c.receiveBuffer
	wasActive := b.active.Swap(false)
	if wasActive || b.fixed.Load() {
		return
	}
	size := c.ep.SocketOptions().GetReceiveBufferSize()
	if c.ep.Readiness(waiter.ReadableEvents)&waiter.ReadableEvents == 0 {
		size = 0
	}
	c.stack.memory.charge(b, size)
}

// startReceiveBuffer gives a new connection a receive buffer of bulkBuffer, if such a buffer for every connection would
// fill at most a quarter of the limit. A peer can then deliver a message and exit before the program's first Read.
func (c *tcpConn) startReceiveBuffer() {
	c.stack.mu.Lock()
	open := int64(len(c.stack.conns))
	c.stack.mu.Unlock()
	if (open+1)*bulkBuffer <= c.stack.memory.limit.Load()/4 {
		c.receiveBuffer.wanted = bulkBuffer
		c.tuneReceiveBuffer(0)
		c.receiveBuffer.active.Store(false) // The buffer is idle and empty, so it costs nothing yet.
		c.stack.memory.charge(&c.receiveBuffer, 0)
	}
}

// tuneReceiveBuffer resizes the receive buffer after a Read of n bytes. gVisor's auto-tuning proposes a size, and a bulk
// transfer raises that size to bulkBuffer. The memory limit and the ceiling for overloads then cut the size down.
func (c *tcpConn) tuneReceiveBuffer(n int) {
	b, ep := &c.receiveBuffer, c.ep.(*tcp.Endpoint)
	if b.fixed.Load() {
		return
	}
	before := ep.SocketOptions().GetReceiveBufferSize()
	ep.ModerateRecvBuf(n)
	tuned := ep.SocketOptions().GetReceiveBufferSize()
	bulkTransfer := c.readSinceWrite.Add(int64(n)) >= bulkRead
	if bulkTransfer || tuned > b.minSize {
		b.wanted = max(b.wanted, bulkBuffer)
	}
	target := min(c.stack.allowedSize(b, tuned), c.receiveCeiling(before, n))
	// The buffer shrinks by no more than was read, so that it still holds the window that was offered.
	maxShrink := min(int64(n), before/8)
	size := max(target, before-maxShrink)
	c.stack.memory.charge(b, size)
	if size == tuned {
		return
	}
	// gVisor reopens a closed window only if notify, the second argument, is set. gVisor then also turns its tuning off
	// (OnSetReceiveBufferSize in pkg/tcpip/transport/tcp), so the lines after the call turn the tuning on again.
	ep.SocketOptions().SetReceiveBufferSize(size, true)
	ep.LockUser()
	defer ep.UnlockUser()
	ep.RcvAutoParams.Disabled = b.fixed.Load()
}

// writeLimited resizes the send buffer within the memory limit, and queues as much of c.source as fits. It returns the
// number of queued bytes.
func (c *tcpConn) writeLimited() (int64, tcpip.Error) {
	b, ep := &c.sendBuffer, c.ep.(*tcp.Endpoint)
	c.readSinceWrite.Store(0)
	if b.fixed.Load() {
		return ep.Write(&c.source, tcpip.WriteOptions{})
	}
	tuned := ep.SocketOptions().GetSendBufferSize()
	size := c.stack.allowedSize(b, tuned)
	if size < b.wanted && !c.sendTuningOff {
		// gVisor would raise the size again at each ACK, so this call turns its tuning off. The tuning cannot be turned
		// on again, so from here on only the memory limit determines the size.
		ep.OnSetSendBufferSize(size)
		c.sendTuningOff = true
		b.wanted = maxBuffer
	}
	if size != tuned {
		ep.LockUser() // see sendQueueBelow
		ep.SocketOptions().SetSendBufferSize(size, false)
		ep.UnlockUser()
	}
	written, err := ep.Write(&c.source, tcpip.WriteOptions{})
	if written > 0 { // The write shows that the queue holds at most size bytes.
		c.stack.memory.charge(b, size)
	}
	if _, full := err.(*tcpip.ErrWouldBlock); full && b.wanted < bulkBuffer {
		// A full buffer indicates a bulk transfer. Without an error, the caller tries again with the larger buffer.
		b.wanted = bulkBuffer
		err = nil
	}
	return written, err
}

// SetReadBuffer exempts the buffer from the limit of the stack.
func (c *tcpConn) SetReadBuffer(bytes int) error {
	c.receiveBuffer.fixed.Store(true)
	c.stack.memory.release(&c.receiveBuffer)
	return c.conn.SetReadBuffer(bytes)
}

// SetWriteBuffer exempts the buffer from the limit of the stack.
func (c *tcpConn) SetWriteBuffer(bytes int) error {
	c.sendBuffer.fixed.Store(true)
	c.stack.memory.release(&c.sendBuffer)
	return c.conn.SetWriteBuffer(bytes)
}
