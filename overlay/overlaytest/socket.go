package overlaytest

import (
	"net"
	"net/netip"
	"os"
	"sync"
	"time"
)

// queueLength is how many datagrams wait for a reader, about what the kernel's
// default receive buffer of 208 KiB holds at 1,200 bytes.
const queueLength = 160

// socket is an in-memory net.PacketConn. WriteTo passes a datagram to the Network, which later puts the datagram into the
// queue of the receiving socket. ReadFrom waits for that queue.
type socket struct {
	host    *Host
	local   netip.AddrPort
	dead    bool          // its host crashed; guarded by Network.mu
	arrived chan struct{} // capacity 1: the queue is not empty

	mu       sync.Mutex // guards all below
	queue    []datagram
	closed   bool
	deadline time.Time
	changed  chan struct{} // closed when deadline or closed change
}

// enqueue adds a datagram to the receive queue and wakes a reader. It returns false if the socket is closed or the
// queue is full.
func (s *socket) enqueue(d datagram) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	limit := queueLength
	if s.host.network.large {
		limit = largeQueueLength
	}
	if s.closed || len(s.queue) >= limit {
		return false
	}
	s.queue = append(s.queue, d)
	select {
	case s.arrived <- struct{}{}:
	default:
	}
	return true
}

// ReadFrom implements net.PacketConn.
func (s *socket) ReadFrom(p []byte) (int, net.Addr, error) {
	for {
		s.mu.Lock()
		deadline, changed := s.deadline, s.changed
		switch {
		case s.closed:
			s.mu.Unlock()
			return 0, nil, net.ErrClosed
		case !deadline.IsZero() && !time.Now().Before(deadline):
			s.mu.Unlock()
			return 0, nil, os.ErrDeadlineExceeded
		case len(s.queue) > 0:
			d := s.queue[0]
			s.queue[0] = datagram{} // releases the payload
			if len(s.queue) == 1 {
				s.queue = s.queue[:0] // keeps its memory
			} else {
				s.queue = s.queue[1:]
			}
			s.mu.Unlock()
			return copy(p, d.b), net.UDPAddrFromAddrPort(d.from), nil
		}
		s.mu.Unlock()
		s.wait(deadline, changed)
	}
}

// wait blocks until a datagram arrives, the deadline passes or changes, or the socket is closed.
func (s *socket) wait(deadline time.Time, changed <-chan struct{}) {
	if deadline.IsZero() {
		select {
		case <-s.arrived:
		case <-changed:
		}
		return
	}
	t := time.NewTimer(time.Until(deadline))
	defer t.Stop()
	select {
	case <-s.arrived:
	case <-changed:
	case <-t.C:
	}
}

// WriteTo implements net.PacketConn.
func (s *socket) WriteTo(p []byte, addr net.Addr) (int, error) {
	s.mu.Lock()
	closed := s.closed
	s.mu.Unlock()
	if closed {
		return 0, net.ErrClosed
	}
	to, ok := addr.(*net.UDPAddr)
	if !ok {
		return 0, &net.AddrError{Err: "want a UDP address", Addr: addr.String()}
	}
	n := s.host.network
	n.mu.Lock()
	dead := s.dead
	n.mu.Unlock()
	if dead {
		return len(p), nil // the owner of a crashed host's socket gets no error
	}
	dst := to.AddrPort()
	n.send(s.host, s.local, netip.AddrPortFrom(dst.Addr().Unmap(), dst.Port()), p)
	return len(p), nil
}

// Close implements net.PacketConn.
func (s *socket) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return net.ErrClosed
	}
	s.closed = true
	close(s.changed)
	s.mu.Unlock()
	n := s.host.network
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.sockets[s.local] == s { // after a crash, a new socket may have the port
		delete(n.sockets, s.local)
	}
	return nil
}

// LocalAddr implements net.PacketConn.
func (s *socket) LocalAddr() net.Addr { return net.UDPAddrFromAddrPort(s.local) }

// SetDeadline implements net.PacketConn; writes never block.
func (s *socket) SetDeadline(t time.Time) error { return s.SetReadDeadline(t) }

// SetWriteDeadline implements net.PacketConn; writes never block.
func (s *socket) SetWriteDeadline(time.Time) error { return nil }

// SetReadDeadline implements net.PacketConn.
func (s *socket) SetReadDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return net.ErrClosed
	}
	s.deadline = t
	close(s.changed)
	s.changed = make(chan struct{})
	return nil
}
