package link

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// socket is what a Port reads from and writes to. udpSocket is real UDP, packetSocket is a simulated network, and
// multiSocket adds the indirect paths to either.
//
// A socket has one receive function for each lane. The Port must be able to interrupt a blocked read, for example when
// the device closes its Bind. Only closing a real socket does that, so renew closes the socket and reopens it on the same
// port. The new receive functions form a new generation, by whose number a reader tells a renewal from a failure.
type socket interface {
	// receiver returns the receive function of a lane, and the generation to which the function belongs.
	receiver(lane int) (conn.ReceiveFunc, uint64, error)
	lanes() int
	// renew starts a new generation. The receive functions of all earlier generations return net.ErrClosed, also those
	// that are blocked.
	renew() error
	// endpoint returns the endpoint for an address, without a choice of the source address.
	endpoint(to netip.AddrPort) conn.Endpoint
	// replyEndpoint returns the endpoint that sends to the source of a received datagram, from the local address at which
	// the datagram arrived.
	replyEndpoint(from conn.Endpoint) conn.Endpoint
	// send writes control datagrams. Unlike write, it returns an error if the send buffer is full.
	send(bufs [][]byte, to conn.Endpoint) error
	// write never blocks; see udp.Conn.Write.
	write(bufs [][]byte, to conn.Endpoint, o udp.Options) (udp.Result, error)
	// wait returns when write may have room again in the send buffer of a destination and a udp.Options.Flow.
	wait(to conn.Endpoint, flow uint64)
	// sendWhole sends a datagram with fragmentation forbidden, as far as the system supports that.
	sendWhole(b []byte, to conn.Endpoint) error
	counters() udp.Counters
	setMark(mark uint32) error
	batchSize() int
	port() uint16
	close() error
}

// How long another process may hold the port during a renewal before the port counts as lost.
const (
	reopenTries = 40
	reopenPause = 50 * time.Millisecond
)

// udpSocket is real UDP, with batches and offloads. It has one lane per address
// family.
type udpSocket struct {
	bind conn.Bind // a *udp.Bind, except in tests; another Bind has no separate send buffers and no counters
	num  uint16    // the port number

	mu         sync.Mutex         // guards the fields below
	fns        []conn.ReceiveFunc // by lane
	generation uint64
	mark       uint32 // the firewall mark, which renew sets again
	err        error  // why there are no receive functions
	closed     bool
	renewing   chan struct{} // closed at the end of the renewal in progress; nil: none
}

// openReal opens UDP on port for every address family that the kernel has. The
// error is syscall.EADDRINUSE if the port is taken.
func openReal(port uint16, newBind func() conn.Bind) (socket, error) {
	s := &udpSocket{bind: newBind()}
	fns, num, err := s.bind.Open(port)
	if err != nil {
		return nil, err
	}
	s.fns = fns
	s.num = num
	s.generation = 1
	return s, nil
}

func (s *udpSocket) receiver(lane int) (conn.ReceiveFunc, uint64, error) {
	s.lockIdle()
	defer s.mu.Unlock()
	switch {
	case s.closed:
		return nil, 0, net.ErrClosed
	case s.err != nil:
		return nil, 0, s.err
	case lane >= len(s.fns):
		return nil, 0, fmt.Errorf("udp port %d: address family went away", s.num)
	}
	return s.fns[lane], s.generation, nil
}

// lockIdle waits until no renewal is in progress, and returns with s.mu locked.
func (s *udpSocket) lockIdle() {
	for {
		s.mu.Lock()
		busy := s.renewing
		if busy == nil {
			return
		}
		s.mu.Unlock()
		<-busy
	}
}

func (s *udpSocket) lanes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.fns)
}

// renew closes and opens the bind on the same port. Another process may take the port in between (it
// can be in the ephemeral range), so renew tries for two seconds.
func (s *udpSocket) renew() error {
	s.lockIdle()
	if s.closed {
		s.mu.Unlock()
		return net.ErrClosed
	}
	busy := make(chan struct{})
	s.renewing = busy
	s.mu.Unlock()

	closeErr := s.bind.Close()
	fns, err := s.reopen()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.fns = fns
	s.generation++
	s.err = err
	if err != nil {
		s.err = fmt.Errorf("reopen udp port %d: %w", s.num, err)
	} else if s.mark != 0 {
		s.err = s.bind.SetMark(s.mark)
	}
	s.renewing = nil
	close(busy)
	return errors.Join(closeErr, s.err)
}

func (s *udpSocket) reopen() (fns []conn.ReceiveFunc, err error) {
	for try := range reopenTries {
		if try > 0 {
			<-time.After(reopenPause)
		}
		fns, _, err = s.bind.Open(s.num)
		if !errors.Is(err, syscall.EADDRINUSE) {
			break
		}
	}
	return fns, err
}

func (*udpSocket) endpoint(to netip.AddrPort) conn.Endpoint {
	return udp.EndpointOf(to)
}

// replyEndpoint leaves the source address to the kernel if the kernel picks the same address anyway. Packets then follow a
// change of the host's routes at once.
func (*udpSocket) replyEndpoint(from conn.Endpoint) conn.Endpoint {
	if e, ok := from.(*udp.Endpoint); ok && e.SrcIP().IsValid() && e.SrcIP() == udp.SourceTo(e.AddrPort()) {
		return udp.EndpointOf(e.AddrPort())
	}
	return from
}

func (s *udpSocket) sendWhole(b []byte, to conn.Endpoint) error {
	if w, ok := s.bind.(interface {
		SendWhole([]byte, conn.Endpoint) error
	}); ok {
		return w.SendWhole(b, to)
	}
	return s.bind.Send([][]byte{b}, to)
}

func (s *udpSocket) send(bufs [][]byte, to conn.Endpoint) error { return sendControl(s, bufs, to) }

// sendControl implements socket.send.
func sendControl(s socket, bufs [][]byte, to conn.Endpoint) error {
	r, err := s.write(bufs, to, udp.Options{Class: udp.Control})
	if err == nil && r.Taken < len(bufs) {
		return udp.ErrFull
	}
	return err
}

func (s *udpSocket) write(bufs [][]byte, to conn.Endpoint, o udp.Options) (udp.Result, error) {
	if b, ok := s.bind.(*udp.Bind); ok {
		return b.Write(bufs, to, o)
	}
	return udp.All(len(bufs), s.bind.Send(bufs, to))
}

func (s *udpSocket) wait(to conn.Endpoint, flow uint64) {
	if b, ok := s.bind.(*udp.Bind); ok {
		b.WaitFlow(to, flow)
	}
}

func (s *udpSocket) counters() udp.Counters {
	if b, ok := s.bind.(*udp.Bind); ok {
		return b.Counters()
	}
	return udp.Counters{}
}

func (s *udpSocket) setMark(mark uint32) error {
	s.lockIdle()
	defer s.mu.Unlock()
	s.mark = mark
	return s.bind.SetMark(mark)
}

func (s *udpSocket) batchSize() int { return s.bind.BatchSize() }

func (s *udpSocket) port() uint16 { return s.num }

func (s *udpSocket) close() error {
	s.lockIdle()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	return s.bind.Close()
}
