package netstack

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"
)

// The keep-alive of package net (net.KeepAliveConfig).
const (
	keepAliveTime  = 15 * time.Second
	keepAliveCount = 9
)

// tcpConn is a TCP connection with the methods of *net.TCPConn. Beyond gVisor's endpoint, it does three things:
//
//   - It resizes its buffers at each Read and Write, within a memory limit for the whole stack.
//   - It fails at once when the mesh knows that the peer is gone (broken). Read still returns the data that has arrived.
//   - It tracks whether written data is delivered, so that Close and Stack.Shutdown can report a loss. For that, it
//     stays in Stack.conns after Close, until TCP has finished.
type tcpConn struct {
	conn
	source bytes.Reader      // the data of the current Write; guarded by writing.lock
	sink   tcpip.SliceWriter // the buffer of the current Read; guarded by reading.lock

	// These fields size the buffers; see memory.go.
	sendBuffer, receiveBuffer tcpBuffer
	readSinceWrite            atomic.Int64 // bytes read since the last Write
	sendTuningOff             bool         // gVisor does not tune the send buffer; guarded by writing.lock
	ceiling                   int64        // caps the receive buffer after a CPU overload; guarded by reading.lock, like the next two
	untilDecrease             int64        // the bytes to read before the ceiling may fall again
	overloads                 uint64       // the last value of memory.overloads

	serial        uint64      // orders the connections of a stack by age
	inbound       bool        // the peer has opened the connection
	readClosed    atomic.Bool // CloseRead was called
	peerLostState atomic.Bool // the peer restarted or was removed, so its reset does not mean that it has refused the data
	broken        atomic.Bool // the peer was removed or is down, or the local address was removed; see connection.reset

	sendClosed sync.Once   // runs noteBacklog when the sending half is closed
	backlog    atomic.Bool // data was not yet acknowledged when the sending half was closed
}

// newTCPConn wraps an endpoint that has been connected to remote.
func (s *Stack) newTCPConn(ep tcpip.Endpoint, queue *waiter.Queue, network string, remote netip.AddrPort, inbound bool) *tcpConn {
	local, _ := ep.GetLocalAddress() // never fails
	sock := s.newSocket(ep, network, net.TCPAddrFromAddrPort(addrPort(local)), net.TCPAddrFromAddrPort(remote))
	c := &tcpConn{inbound: inbound, conn: conn{sock}}
	c.sendBuffer.minSize = minSendBuffer
	c.receiveBuffer.minSize = minReceiveBuffer
	c.startReceiveBuffer()
	c.watch(queue, c)
	_ = c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true}) // fails only if the stack is closed
	s.mu.Lock()
	s.opened++
	c.serial = s.opened
	s.conns[ep] = c
	s.mu.Unlock()
	s.checkEstablished(c) // The ACL may have changed during the handshake.
	return c
}

// byAge orders connections from the oldest to the newest, with nil first. It makes the order of the segments of
// several connections repeatable in a simulation.
func byAge(a, b *tcpConn) int {
	serial := func(c *tcpConn) uint64 {
		if c == nil {
			return 0
		}
		return c.serial
	}
	return cmp.Compare(serial(a), serial(b))
}

// NotifyEvent implements waiter.EventListener.
func (c *tcpConn) NotifyEvent(events waiter.EventMask) {
	c.socket.NotifyEvent(events)
	if events&waiter.EventHUp != 0 {
		c.forgetIfEnded()
	}
}

// forgetIfEnded removes the connection from the stack once the program has closed it and TCP has finished.
func (c *tcpConn) forgetIfEnded() {
	if c.closing.Load() && c.ended() {
		c.stack.memory.release(&c.sendBuffer)
		c.stack.memory.release(&c.receiveBuffer)
		c.stack.mu.Lock()
		defer c.stack.mu.Unlock()
		delete(c.stack.conns, c.ep)
	}
}

func (c *tcpConn) state() tcp.EndpointState { return tcp.EndpointState(c.ep.State()) }

// ended reports whether both halves are closed, or the connection has failed.
func (c *tcpConn) ended() bool {
	state := c.state()
	return state == tcp.StateTimeWait || state == tcp.StateClose || state == tcp.StateError
}

// sending reports whether a connection whose sending half is closed still has data to deliver. In FIN-WAIT-2, the peer
// has acknowledged the FIN, and so all data.
func (c *tcpConn) sending() bool {
	return c.backlog.Load() && !c.ended() && c.state() != tcp.StateFinWait2
}

func (c *tcpConn) Read(b []byte) (n int, err error) {
	if len(b) == 0 {
		return 0, c.opError("read", c.closedError())
	}
	err = c.await(&c.reading, func() error {
		c.sink = b
		got, err := c.ep.Read(&c.sink, tcpip.ReadOptions{})
		c.sink = nil
		switch err.(type) {
		case nil:
			n = got.Count
			c.tuneReceiveBuffer(n)
		case *tcpip.ErrClosedForReceive:
			return io.EOF
		case *tcpip.ErrWouldBlock: // The buffer is empty. gVisor does not know of the two reasons below not to wait.
			if c.broken.Load() {
				return os.NewSyscallError("read", syscall.ECONNRESET)
			}
			if c.readClosed.Load() {
				return io.EOF
			}
		}
		return tryError("read", err)
	})
	if errors.Is(err, io.EOF) {
		return 0, io.EOF
	}
	return n, c.opError("read", err)
}

func (c *tcpConn) Write(b []byte) (n int, err error) {
	err = c.await(&c.writing, func() error {
		if c.broken.Load() {
			return os.NewSyscallError("write", syscall.EPIPE)
		}
		defer c.source.Reset(nil)
		for {
			c.source.Reset(b[n:])
			written, err := c.writeLimited() // This queues as much of c.source as the memory limit allows.
			n += int(written)
			if err != nil || n == len(b) {
				return tryError("write", err)
			}
		}
	})
	return n, c.opError("write", err)
}

// CloseRead makes Read return io.EOF instead of waiting. CloseRead does not shut down gVisor's endpoint for reading.
// Unlike Linux, gVisor would then reset a connection with unread data at CloseWrite.
func (c *tcpConn) CloseRead() error {
	c.readClosed.Store(true)
	c.reading.ready.Fire()
	return c.opError("close", c.closedError())
}

func (c *tcpConn) CloseWrite() error {
	if err := c.closedError(); err != nil {
		return c.opError("close", err)
	}
	return c.opError("close", syscallError("shutdown", c.closeWrite()))
}

func (c *tcpConn) closeWrite() tcpip.Error {
	c.sendClosed.Do(c.noteBacklog)
	return c.ep.Shutdown(tcpip.ShutdownWrite)
}

// noteBacklog records whether any written data is not yet acknowledged.
func (c *tcpConn) noteBacklog() { c.backlog.Store(!c.sendQueueBelow(1)) }

// sendQueueBelow reports whether fewer than n bytes are not yet acknowledged, or the sending half is closed. gVisor has
// no SIOCOUTQ, but a socket is writable only if its queue is shorter than its send buffer. So the function sets the
// buffer size to n for a moment. The argument false keeps gVisor from notifying the endpoint of that change.
func (c *tcpConn) sendQueueBelow(n int64) bool {
	ep := c.ep.(*tcp.Endpoint)
	ep.LockUser() // stops the tuning of the buffer
	defer ep.UnlockUser()
	size := ep.SocketOptions().GetSendBufferSize()
	defer ep.SocketOptions().SetSendBufferSize(size, false)
	ep.SocketOptions().SetSendBufferSize(n, false)
	return ep.Readiness(waiter.WritableEvents)&waiter.WritableEvents != 0
}

// Close returns at once, and the stack goes on to deliver what was written; see Stack.Shutdown. After SetLinger with a
// positive time, Close waits up to that long for the delivery. It returns ErrUndelivered if data is left after that
// wait, or if data is left on a broken connection.
func (c *tcpConn) Close() error {
	var lost bool
	err := c.close(func() {
		c.sendClosed.Do(c.noteBacklog)
		if c.broken.Load() {
			lost = c.sending()
			c.ep.Abort()
		}
		c.ep.Close()
		if linger := c.ep.SocketOptions().GetLinger(); linger.Enabled {
			c.stack.poll(linger.Timeout, func() bool { return !c.sending() })
			lost = lost || c.sending()
		}
		c.forgetIfEnded()
	})
	if lost {
		return c.opError("close", ErrUndelivered)
	}
	return err
}

func (c *tcpConn) SetLinger(sec int) error {
	return c.set(func() {
		c.ep.SocketOptions().SetLinger(tcpip.LingerOption{Enabled: sec >= 0, Timeout: time.Duration(sec) * time.Second})
	})
}

func (c *tcpConn) SetNoDelay(noDelay bool) error {
	return c.set(func() { c.ep.SocketOptions().SetDelayOption(!noDelay) })
}

func (c *tcpConn) SetKeepAlive(keepalive bool) error {
	return c.set(func() { c.ep.SocketOptions().SetKeepAlive(keepalive) })
}

func (c *tcpConn) SetKeepAlivePeriod(d time.Duration) error {
	return c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: c.ep.SocketOptions().GetKeepAlive(), Idle: d, Interval: -1, Count: -1})
}

// SetKeepAliveConfig takes zero for the default and a negative value for no change, and rounds up to seconds.
func (c *tcpConn) SetKeepAliveConfig(config net.KeepAliveConfig) error {
	seconds := func(d time.Duration) time.Duration {
		return (cmp.Or(d, keepAliveTime) + time.Second - 1).Truncate(time.Second)
	}
	return c.set(func() { // gVisor takes any value
		if config.Idle >= 0 {
			_ = c.ep.SetSockOpt(new(tcpip.KeepaliveIdleOption(seconds(config.Idle))))
		}
		if config.Interval >= 0 {
			_ = c.ep.SetSockOpt(new(tcpip.KeepaliveIntervalOption(seconds(config.Interval))))
		}
		if config.Count >= 0 {
			_ = c.ep.SetSockOptInt(tcpip.KeepaliveCountOption, cmp.Or(config.Count, keepAliveCount))
		}
		c.ep.SocketOptions().SetKeepAlive(config.Enable)
	})
}
