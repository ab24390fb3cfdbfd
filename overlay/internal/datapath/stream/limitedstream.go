package stream

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
)

// limitedStream is a Stream that enforces a Limit.
type limitedStream struct {
	stream   *quic.Stream
	quicConn *quic.Conn
	end      time.Time    // when the stream's lifetime ends
	left     atomic.Int64 // bytes that may still be read
	count    *counters
	ended    func() // subtracts the stream from conn.streams, at the first Close

	writing sync.Mutex // held while a Write is in quic-go, which forbids Close meanwhile
}

func newLimitedStream(c *conn, s *quic.Stream, l Limit, count *counters) *limitedStream {
	c.streams.Add(1)
	st := &limitedStream{stream: s, quicConn: c.quicConn, end: time.Now().Add(l.Lifetime), count: count}
	st.ended = sync.OnceFunc(func() { c.streams.Add(-1) })
	st.left.Store(l.Bytes)
	_ = s.SetDeadline(st.end) // never fails
	return st
}

// Read reads at most as many bytes as the stream may still carry.
func (s *limitedStream) Read(p []byte) (int, error) {
	left := s.left.Load()
	if left <= 0 && len(p) > 0 {
		return s.readEnd()
	}
	n, err := s.stream.Read(p[:min(int64(len(p)), left)])
	s.left.Add(-int64(n))
	return n, err
}

// readEnd is Read at the byte limit. It reads one more byte, to tell a stream that ends exactly at the limit (io.EOF)
// from a stream that exceeds the limit (ErrTooMuch).
func (s *limitedStream) readEnd() (int, error) {
	var b [1]byte
	n, err := s.stream.Read(b[:])
	if n == 0 && err != nil {
		return 0, err
	}
	s.count.add(refusedBytes)
	s.stream.CancelRead(codeProtocol)
	return 0, ErrTooMuch
}

// Write writes p.
func (s *limitedStream) Write(p []byte) (int, error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.stream.Write(p)
}

// CloseWrite ends the direction from here to the peer.
func (s *limitedStream) CloseWrite() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.stream.Close()
}

// Close ends both directions. What was written before still goes out, unless a Write is in progress.
func (s *limitedStream) Close() error {
	defer s.ended()
	s.stream.CancelRead(codeClosed)
	if !s.writing.TryLock() { // A Write is in progress, and may be blocked. Resetting the stream ends that Write.
		s.stream.CancelWrite(codeClosed)
		return nil
	}
	defer s.writing.Unlock()
	return s.stream.Close()
}

// LocalAddr is the address of the packet connection.
func (s *limitedStream) LocalAddr() net.Addr { return s.quicConn.LocalAddr() }

// RemoteAddr is the underlay address of the peer.
func (s *limitedStream) RemoteAddr() net.Addr { return s.quicConn.RemoteAddr() }

// SetDeadline sets both deadlines, at latest the end of the stream's life.
func (s *limitedStream) SetDeadline(t time.Time) error { return s.stream.SetDeadline(s.clamp(t)) }

// SetReadDeadline sets the read deadline, at latest the end of the stream's life.
func (s *limitedStream) SetReadDeadline(t time.Time) error {
	return s.stream.SetReadDeadline(s.clamp(t))
}

// SetWriteDeadline sets the write deadline, at latest the end of the stream's life.
func (s *limitedStream) SetWriteDeadline(t time.Time) error {
	return s.stream.SetWriteDeadline(s.clamp(t))
}

func (s *limitedStream) clamp(t time.Time) time.Time {
	if t.IsZero() || t.After(s.end) {
		return s.end
	}
	return t
}
