//go:build !linux

package udp

import (
	"net"
	"sync"
	"syscall"

	"github.com/planetmesh/planetmesh/internal/system/memlimit"

	"golang.zx2c4.com/wireguard/conn"
)

const batchSize = 1

// bufferSize is the size of the socket buffers in bytes, as in wireguard-go.
const bufferSize = 7 << 20

func prepare(uintptr, bool) error { return nil }

// refusals is empty, because only Linux has send options.
type refusals struct{}

// socket is the port in one address family. It sends one datagram at a time, and the system selects the source
// address.
type socket struct {
	conn *net.UDPConn
	raw  syscall.RawConn
	v6   bool

	// fragments is held for writing while the socket forbids fragmentation, and for reading by all other sends.
	fragments sync.RWMutex
}

func newSocket(c *net.UDPConn, v6 bool, _ *Config) *socket {
	s := &socket{conn: c, v6: v6}
	s.raw, _ = c.SyscallConn() // fails only for a nil connection
	_ = s.allowFragments(true) // sendWhole reports a system without the option
	_ = c.SetReadBuffer(memlimit.Scale(bufferSize))
	_ = c.SetWriteBuffer(memlimit.Scale(bufferSize))
	return s
}

func (s *socket) port() uint16 { return uint16(s.conn.LocalAddr().(*net.UDPAddr).Port) }

func (s *socket) send(bufs [][]byte, e *Endpoint, _ Options) (Result, error) {
	s.fragments.RLock()
	defer s.fragments.RUnlock()
	return s.sendLocked(bufs, e)
}

func (s *socket) sendLocked(bufs [][]byte, e *Endpoint) (r Result, err error) {
	r.Taken = len(bufs)
	for _, b := range bufs {
		if _, writeErr := s.conn.WriteToUDPAddrPort(b, e.to); writeErr != nil {
			err = writeErr
			r.Lost++
		}
	}
	return r, err
}

// sendWhole sends a control datagram with fragmentation forbidden.
func (s *socket) sendWhole(b []byte, e *Endpoint) (Result, error) {
	s.fragments.Lock()
	defer s.fragments.Unlock()
	if err := s.allowFragments(false); err != nil {
		return All(1, err)
	}
	defer func() { _ = s.allowFragments(true) }() // setting this option succeeded above
	return s.sendLocked([][]byte{b}, e)
}

func (s *socket) allowFragments(allow bool) (err error) {
	controlErr := s.raw.Control(func(fd uintptr) {
		err = allowFragments(fd, s.v6, allow)
	})
	if controlErr != nil {
		return controlErr
	}
	return err
}

func (*socket) waitWritable(*Endpoint, uint64) {}

func (*socket) setMark(uint32) error { return nil }

func (s *socket) close() error { return s.conn.Close() }

// Reader reads datagrams from a socket. It is not safe for concurrent use.
type Reader struct {
	socket *socket
	b      [1 << 16]byte
}

func newReader(s *socket) *Reader { return &Reader{socket: s} }

// Next waits for a datagram. The datagram is valid until the next call.
func (r *Reader) Next() ([]byte, *Endpoint, error) {
	n, from, err := r.socket.conn.ReadFromUDPAddrPort(r.b[:])
	if err != nil {
		return nil, nil, err
	}
	return r.b[:n], EndpointOf(from), nil
}

// More reports whether Next has a datagram without waiting.
func (*Reader) More() bool { return false }

// nextFits reports false, because this Reader has no further datagram that could join a batch.
func (*Reader) nextFits(_, _ int) bool { return false }

// await leaves the waiting to Next.
func (*Reader) await() error { return nil }

// handOver passes no datagrams without a copy, because only Linux has GRO messages.
func (*Reader) handOver([][]byte, []int, []conn.Endpoint, *[]byte) int { return 0 }
