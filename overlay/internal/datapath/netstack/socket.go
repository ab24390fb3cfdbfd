package netstack

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// socket is what connections and listeners have in common: blocking calls with deadlines on a non-blocking
// endpoint of gVisor, and the errors of package net. gVisor's own adapter (gonet) turns errors into strings,
// loses the addresses of a connection that ended, and interleaves concurrent writes.
type socket struct {
	stack         *Stack
	ep            tcpip.Endpoint
	network       string
	local, remote net.Addr // remote is nil if it is not connected

	reading, writing direction
	events           waiter.Entry
	closing          atomic.Bool   // set by the first Close
	closed           chan struct{} // closed right after that, to wake the calls that wait
}

// direction is the reading or the writing half of a socket.
type direction struct {
	lock     chan struct{} // a mutex that a testing/synctest bubble can wait for; held during a call of await
	ready    loop.Trigger  // fired when the endpoint has an event for this direction
	deadline deadline
}

// errWouldBlock tells socket.await to wait for an event and to try again.
var errWouldBlock = errors.New("operation would block")

func (s *Stack) newSocket(ep tcpip.Endpoint, network string, local, remote net.Addr) *socket {
	return &socket{
		stack: s, ep: ep, network: network, local: local, remote: remote, closed: make(chan struct{}),
		reading: direction{lock: make(chan struct{}, 1), ready: loop.NewTrigger()},
		writing: direction{lock: make(chan struct{}, 1), ready: loop.NewTrigger()},
	}
}

// watch passes the events of the endpoint to listener, which must call socket.NotifyEvent. The listener is never
// unregistered, because the queue ends with the endpoint.
func (c *socket) watch(queue *waiter.Queue, listener waiter.EventListener) {
	c.events.Init(listener, waiter.ReadableEvents|waiter.WritableEvents|waiter.EventErr|waiter.EventHUp)
	queue.EventRegister(&c.events)
}

// NotifyEvent implements waiter.EventListener. An error or a hang-up wakes both directions.
func (c *socket) NotifyEvent(events waiter.EventMask) {
	if events&^waiter.WritableEvents != 0 { // any event other than "writable"
		c.reading.ready.Fire()
	}
	if events&^waiter.ReadableEvents != 0 { // any event other than "readable"
		c.writing.ready.Fire()
	}
}

// await turns the non-blocking operation try into a blocking call. It repeats try after each event for as long as try
// returns errWouldBlock, until the deadline passes or the socket is closed. One call at a time runs in each direction.
func (c *socket) await(d *direction, try func() error) error {
	d.lock <- struct{}{} // This wait needs no select: the same deadline or Close ends the call that holds the lock.
	defer func() { <-d.lock }()
	for {
		expired := d.deadline.done()
		if err := c.closedError(); err != nil {
			return err
		}
		if isDone(expired) {
			return os.ErrDeadlineExceeded
		}
		switch err := try(); {
		case err == nil:
			return nil
		case !errors.Is(err, errWouldBlock) && c.closedError() == nil:
			return err
		}
		// If try failed because the socket is closed, the next iteration returns closedError instead.
		select {
		case <-d.ready:
		case <-expired:
		case <-c.closed:
		case <-c.stack.closing:
		}
	}
}

// tryError converts an error of gVisor into the result of a try function of await.
func tryError(call string, err tcpip.Error) error {
	if _, blocks := err.(*tcpip.ErrWouldBlock); blocks {
		return errWouldBlock
	}
	return syscallError(call, err)
}

// closedError returns an error if the socket or its stack is closed, and nil otherwise.
func (c *socket) closedError() error {
	switch {
	case c.closing.Load():
		return net.ErrClosed
	case isDone(c.stack.closing):
		return ErrClosed
	}
	return nil
}

// opError wraps an error as package net does; nil stays nil.
func (c *socket) opError(op string, err error) error {
	if err == nil {
		return nil
	}
	return &net.OpError{Op: op, Net: c.network, Source: c.local, Addr: c.remote, Err: err}
}

// close wakes the calls that wait, and runs release. Later calls only return an error.
func (c *socket) close(release func()) error {
	if c.closing.Swap(true) {
		return c.opError("close", net.ErrClosed)
	}
	close(c.closed)
	// Clearing the deadlines stops their timers.
	c.reading.deadline.set(time.Time{})
	c.writing.deadline.set(time.Time{})
	release()
	return nil
}

// set changes an option of a socket that is open.
func (c *socket) set(change func()) error {
	if err := c.closedError(); err != nil {
		return c.opError("set", err)
	}
	change()
	return nil
}

// conn has the methods that *net.TCPConn and *net.UDPConn share.
type conn struct{ *socket }

func (c conn) LocalAddr() net.Addr  { return c.local }
func (c conn) RemoteAddr() net.Addr { return c.remote }

func (c conn) SetDeadline(t time.Time) error {
	return c.set(func() {
		c.reading.deadline.set(t)
		c.writing.deadline.set(t)
	})
}

func (c conn) SetReadDeadline(t time.Time) error  { return c.set(func() { c.reading.deadline.set(t) }) }
func (c conn) SetWriteDeadline(t time.Time) error { return c.set(func() { c.writing.deadline.set(t) }) }

func (c conn) SetReadBuffer(bytes int) error {
	return c.set(func() {
		least, _ := c.ep.SocketOptions().ReceiveBufferLimits()
		c.ep.SocketOptions().SetReceiveBufferSize(bufferSize(bytes, least), true) // true: notify the endpoint of the change
	})
}

func (c conn) SetWriteBuffer(bytes int) error {
	return c.set(func() {
		least, _ := c.ep.SocketOptions().SendBufferLimits()
		c.ep.SocketOptions().SetSendBufferSize(bufferSize(bytes, least), true) // true: notify the endpoint of the change
	})
}

// bufferSize doubles and limits a requested size as Linux does (SO_RCVBUF in socket(7)).
func bufferSize(bytes int, least int64) int64 {
	if bytes < 0 || bytes > maxBuffer/2 {
		return maxBuffer
	}
	return max(2*int64(bytes), least)
}
