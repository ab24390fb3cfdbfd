package link

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/memlimit"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// A firewall may block the gateway's UDP port, or a flow that it has classified as a VPN. A path from a second port avoids
// such a filter, because it is another flow: a socket with an ephemeral port, connected to one peer.
// The socket has no batching and no offloads.

const (
	// secondPortIdle is how long a socket stays open without a datagram from the peer. The next probe opens a new
	// socket, in case this flow is blocked too. The prober's longest pause on a path that answers is 25 s.
	secondPortIdle = time.Minute
	// secondPortSilence is how long a probe may stay unanswered before the next probe gets a new socket. A router that has
	// tracked the flow before it had its port forward drops that flow for as long as the probes keep it alive.
	secondPortSilence = 5 * time.Second
	// secondPortWait bounds the time that a full send buffer delays the sender.
	secondPortWait = 5 * time.Millisecond
)

// secondPorts has the paths from second ports. The datagrams that they receive go to the inbox, a queue that the Port
// reads as one more lane. Config.TLS enables second ports too. A Port without that option has a nil *secondPorts, on which
// find, keepOpen and forget do nothing.
type secondPorts struct {
	inbox   *inbox
	running sync.WaitGroup

	mu     sync.Mutex // guards all below, and secondPort.conn
	byPath map[via.Path]*secondPort
	closed bool
}

// secondPort is the state of one path from a second port.
type secondPort struct {
	peer   trust.GatewayID
	remote netip.AddrPort
	conn   *net.UDPConn // nil until the path is probed, and again after secondPortIdle without a datagram
	// unansweredSince is when conn sent its first probe after its last received datagram, in Unix nanoseconds; 0: none.
	unansweredSince *atomic.Int64
}

// SecondPort returns the path from another UDP port to an address of a peer. It forgets the peer's earlier such path to
// another address. The socket is open while the path is probed and answers. Without real sockets, SecondPort returns the
// zero value.
func (p *Port) SecondPort(id trust.GatewayID, to netip.AddrPort) via.Path {
	s := p.secondPorts
	if s == nil {
		return via.Path{}
	}
	path := via.SecondPort(id, to)
	s.forget(id, path)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byPath[path] == nil {
		s.byPath[path] = &secondPort{peer: id, remote: to, unansweredSince: new(atomic.Int64)}
	}
	return path
}

// find returns a copy of the state of a path; the zero value if it is unknown.
func (s *secondPorts) find(path via.Path) secondPort {
	if s == nil || !path.IsSecondPort() {
		return secondPort{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if sp := s.byPath[path]; sp != nil {
		return *sp
	}
	return secondPort{}
}

// keepOpen is called before each probe. It opens the socket of a path if necessary, and replaces a socket that gets no answers.
func (s *secondPorts) keepOpen(path via.Path) error {
	if s == nil || !path.IsSecondPort() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	sp := s.byPath[path]
	switch {
	case s.closed:
		return net.ErrClosed
	case sp == nil:
		return ErrNoPath
	case sp.conn == nil || sp.isSilent():
		c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(sp.remote))
		if err != nil {
			return err
		}
		_ = c.SetReadBuffer(memlimit.Scale(hopBuffer)) // best effort: the host may allow less
		sp.close()
		sp.conn = c
		sp.unansweredSince.Store(0)
		s.running.Go(func() { s.read(sp, c, path) }) // ends with the socket or its deadline
	}
	sp.unansweredSince.CompareAndSwap(0, time.Now().UnixNano())
	return nil
}

func (sp *secondPort) isSilent() bool {
	since := sp.unansweredSince.Load()
	return since != 0 && time.Since(time.Unix(0, since)) >= secondPortSilence
}

// read passes the datagrams of a socket to the inbox. It ends, and closes the socket, when nothing has arrived for
// secondPortIdle or the path is forgotten.
func (s *secondPorts) read(sp *secondPort, c *net.UDPConn, path via.Path) {
	buf := make([]byte, 1<<16)
	var extended time.Time
	received := true // sets the first deadline
	for {
		// A received datagram extends the deadline, at most once a second.
		if now := time.Now(); received && now.Sub(extended) > time.Second {
			extended = now
			_ = c.SetReadDeadline(now.Add(secondPortIdle)) // fails only if it is closed, which Read reports
		}
		n, err := c.Read(buf)
		if errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
		received = err == nil // any other error reports ICMP about a datagram that was sent
		if received {
			sp.unansweredSince.Store(0)
			s.inbox.put(buf[:n], path)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if sp.conn == c {
		sp.conn = nil
	}
	_ = c.Close() // a UDP socket has nothing to flush
}

// send sends datagrams from the socket of a path, and returns how many were not sent.
func (s *secondPorts) send(path via.Path, bufs [][]byte) (lost int) {
	c := s.find(path).conn
	if c == nil {
		return len(bufs)
	}
	return writeUntil(c, bufs, time.Now().Add(secondPortWait))
}

// writeUntil sends datagrams, and returns how many were not sent. The deadline applies only once the send buffer is full,
// because on a busy machine the deadline can pass before the first write.
func writeUntil(c *net.UDPConn, bufs [][]byte, deadline time.Time) (lost int) {
	bufs = bufs[writeWithoutWaiting(c, bufs):]
	if len(bufs) == 0 || c.SetWriteDeadline(deadline) != nil {
		return len(bufs)
	}
	for _, b := range bufs {
		if _, err := c.Write(b); err != nil {
			lost++
		}
	}
	return lost
}

// forget closes and removes all paths to a peer other than except.
func (s *secondPorts) forget(id trust.GatewayID, except via.Path) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for path, sp := range s.byPath {
		if sp.peer == id && path != except {
			sp.close()
			delete(s.byPath, path)
		}
	}
}

func (sp *secondPort) close() {
	if sp.conn != nil {
		_ = sp.conn.Close() // a UDP socket has nothing to flush
	}
}

// close closes all sockets and waits for their readers. Close the inbox first, because a reader may be blocked in inbox.put.
func (s *secondPorts) close() {
	s.mu.Lock()
	s.closed = true
	for _, sp := range s.byPath {
		sp.close()
	}
	s.mu.Unlock()
	s.running.Wait()
}
