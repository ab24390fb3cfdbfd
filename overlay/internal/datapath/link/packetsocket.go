package link

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// packetSocket is a socket on any net.PacketConn, such as the in-memory network of a simulation. It has one lane, and
// handles one packet at a time.
type packetSocket struct {
	pc  net.PacketConn
	num uint16 // the port number

	mu         sync.Mutex // guards the fields below
	current    *packetReader
	generation uint64
	closed     bool
}

func newPacketSocket(pc net.PacketConn) (*packetSocket, error) {
	local := netAddrPort(pc.LocalAddr())
	if local.Port() == 0 {
		return nil, errors.Join(fmt.Errorf("packet connection has no port: %v", pc.LocalAddr()), pc.Close())
	}
	s := &packetSocket{pc: pc, num: local.Port(), generation: 1}
	s.current = &packetReader{socket: s, stop: make(chan struct{})}
	return s, nil
}

// packetReader is one generation of a packetSocket. Over all generations, only the goroutine that holds the lane reads.
type packetReader struct {
	socket  *packetSocket
	stop    chan struct{} // closed by renew
	started bool
}

func (r *packetReader) stopped() bool {
	select {
	case <-r.stop:
		return true
	default:
		return false
	}
}

func (r *packetReader) receive(bufs [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
	if !r.started {
		// Clear the deadline that stopped the previous generation. That cannot undo the stop of this generation, because
		// renew closes stop before it sets a deadline, and stop is checked below.
		if err := r.socket.pc.SetReadDeadline(time.Time{}); err != nil {
			return 0, err
		}
		r.started = true
	}
	if r.stopped() {
		return 0, net.ErrClosed
	}
	n, from, err := r.socket.pc.ReadFrom(bufs[0])
	if err != nil {
		if r.stopped() {
			return 0, net.ErrClosed
		}
		return 0, err
	}
	sizes[0] = n
	eps[0] = r.socket.endpoint(netAddrPort(from))
	return 1, nil
}

func (s *packetSocket) receiver(lane int) (conn.ReceiveFunc, uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || lane > 0 {
		return nil, 0, net.ErrClosed
	}
	return s.current.receive, s.generation, nil
}

func (*packetSocket) lanes() int { return 1 }

func (s *packetSocket) renew() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return net.ErrClosed
	}
	close(s.current.stop)
	s.current = &packetReader{socket: s, stop: make(chan struct{})}
	s.generation++
	return s.pc.SetReadDeadline(time.Unix(1, 0)) // a deadline in the past interrupts a blocked read
}

func (*packetSocket) endpoint(to netip.AddrPort) conn.Endpoint {
	return &packetEndpoint{addr: to, udp: net.UDPAddrFromAddrPort(to)}
}

func (*packetSocket) replyEndpoint(from conn.Endpoint) conn.Endpoint { return from }

func (s *packetSocket) sendWhole(b []byte, to conn.Endpoint) error { return s.send([][]byte{b}, to) }

func (s *packetSocket) send(bufs [][]byte, to conn.Endpoint) error {
	e, ok := to.(*packetEndpoint)
	if !ok {
		return conn.ErrWrongEndpointType
	}
	for _, b := range bufs {
		if _, err := s.pc.WriteTo(b, e.udp); err != nil {
			return err
		}
	}
	return nil
}

func (s *packetSocket) write(bufs [][]byte, to conn.Endpoint, _ udp.Options) (udp.Result, error) {
	return udp.All(len(bufs), s.send(bufs, to))
}

func (*packetSocket) wait(conn.Endpoint, uint64) {}

func (*packetSocket) counters() udp.Counters { return udp.Counters{} }

func (*packetSocket) setMark(uint32) error { return nil }

func (*packetSocket) batchSize() int { return 1 }

func (s *packetSocket) port() uint16 { return s.num }

func (s *packetSocket) close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	return s.pc.Close()
}

// packetEndpoint is an address of a packetSocket. Immutable.
type packetEndpoint struct {
	addr netip.AddrPort
	udp  *net.UDPAddr
}

func (*packetEndpoint) ClearSrc()             {}
func (*packetEndpoint) SrcToString() string   { return "" }
func (e *packetEndpoint) DstToString() string { return e.addr.String() }
func (e *packetEndpoint) DstToBytes() []byte  { return addrPortBytes(e.addr) }
func (e *packetEndpoint) DstIP() netip.Addr   { return e.addr.Addr() }
func (*packetEndpoint) SrcIP() netip.Addr     { return netip.Addr{} }
