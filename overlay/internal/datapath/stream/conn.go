package stream

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// conn is a connection whose introduction was accepted.
type conn struct {
	quicConn *quic.Conn
	peer     trust.GatewayID
	identity trust.IdentityKey
	dialled  bool   // this gateway has dialled the connection
	serial   uint64 // order of registration
	// via is the validated address of the peer when the connection was made. It is invalid if the peer had none.
	// Guarded by Transport.mu.
	via netip.AddrPort

	streams atomic.Int64 // the number of open streams, whichever side has opened them
	watched atomic.Bool  // detectDeadPeer is running for the connection
}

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
	if !s.writing.TryLock() {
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

// peerConns holds the connections of one peer.
type peerConns struct {
	current  *conn // used for new streams
	draining *conn // replaced a moment ago; still serves
}

// register makes c the current connection of its peer, lets the previous connection drain, and returns c. The exception
// is a dial that crossed with the peer's dial and loses (see the package comment): register then closes c, and returns
// the peer's connection. since is Transport.serial at the start of the dial, and is unused for an accepted connection.
func (t *Transport) register(c *conn, since uint64) (*conn, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return nil, ErrClosed
	}
	p := t.peers[c.peer]
	if p == nil {
		p = new(peerConns)
		t.peers[c.peer] = p
	}
	old := p.current
	acceptedDuringDial := c.dialled && old != nil && !old.dialled && old.serial > since
	if acceptedDuringDial && t.yieldsTo(old.identity) {
		t.count.add(crossed)
		t.wg.Go(func() { t.drop(c.quicConn, codeReplaced, "replaced") })
		return old, nil
	}
	t.serial++
	c.serial = t.serial
	if p.draining != nil {
		oldest := p.draining
		t.wg.Go(func() { t.drop(oldest.quicConn, codeReplaced, "replaced") })
	}
	if p.current != nil {
		t.count.add(replaced)
		t.drainLocked(p.current)
	}
	p.draining = p.current
	p.current = c
	return c, nil
}

// yieldsTo reports whether the other gateway's connection stays when both gateways dial each other. The smaller key wins.
func (t *Transport) yieldsTo(other trust.IdentityKey) bool {
	return string(other[:]) < string(t.identity[:])
}

// drainLocked starts a goroutine that closes a replaced connection once the connection has no streams, and after
// drainLimit at the latest. The goroutine leaves the connection open if it becomes the current connection again.
func (t *Transport) drainLocked(c *conn) {
	t.wg.Go(func() {
		ticker := time.NewTicker(drainInterval)
		defer ticker.Stop()
		for range drainLimit / drainInterval {
			select {
			case <-ticker.C:
			case <-c.quicConn.Context().Done():
				return
			case <-t.done:
				return
			}
			if !t.isDraining(c) {
				return
			}
			if c.streams.Load() == 0 {
				break
			}
		}
		t.drop(c.quicConn, codeReplaced, "replaced")
	})
}

func (t *Transport) isDraining(c *conn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peers[c.peer]
	return p != nil && p.draining == c
}

// unregister forgets a connection that has ended. If it was the current connection, the draining connection takes over.
func (t *Transport) unregister(c *conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.open, c.quicConn)
	p := t.peers[c.peer]
	if p == nil {
		return
	}
	switch c {
	case p.current:
		p.current, p.draining = p.draining, nil
	case p.draining:
		p.draining = nil
	}
	if p.current == nil {
		delete(t.peers, c.peer)
	}
}

// current returns the connection for new streams to a peer, or nil if a dial is needed. A connection that was made on
// another path than the present path only serves the streams that it has. The reason is that a QUIC client does not
// follow a server that has moved (RFC 9000, section 9), and gives up only after a minute.
func (t *Transport) current(peer trust.GatewayID) *conn {
	at := t.validatedAddress(peer)
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peers[peer]
	if p == nil || p.current.quicConn.Context().Err() != nil || !p.current.leadsTo(at) {
		return nil
	}
	return p.current
}

// leadsTo reports whether the connection is on the path to at, the peer's validated address. Without such an address,
// any connection will do. A connection that was made before any path was validated adopts the first validated address.
// The caller holds Transport.mu.
func (c *conn) leadsTo(at netip.AddrPort) bool {
	if !c.via.IsValid() {
		c.via = at
	}
	return !at.IsValid() || c.via == at || addrPort(c.quicConn.RemoteAddr()) == at
}

// Connected returns the peers that have a connection now, in no order.
func (t *Transport) Connected() []trust.GatewayID {
	t.mu.Lock()
	defer t.mu.Unlock()
	ids := make([]trust.GatewayID, 0, len(t.peers))
	for id := range t.peers {
		ids = append(ids, id)
	}
	return ids
}

// Disconnect ends the connections of a peer and the dial to it, because it was revoked, has restarted
// or went away. Open streams break at once instead of at their deadline; the next stream dials again,
// and so do callers that wait for a dial. It does not wait.
func (t *Transport) Disconnect(peer trust.GatewayID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if shared := t.sharedDials[peer]; shared != nil && !shared.answered { // An answered dial has reached the peer's present run.
		delete(t.sharedDials, peer)
		shared.cancel(errOutdated)
	}
	p := t.peers[peer]
	if p == nil || t.closed {
		return // what is open then is closed by Run
	}
	delete(t.peers, peer)
	t.count.add(disconnected)
	for _, c := range []*conn{p.current, p.draining} {
		if c != nil {
			t.wg.Go(func() { t.drop(c.quicConn, codeClosed, "closed") })
		}
	}
}

// serve runs the streams that the peer opens until the connection ends.
func (t *Transport) serve(c *conn) {
	defer t.drop(c.quicConn, codeClosed, "closed")
	defer t.unregister(c)
	ctx := c.quicConn.Context()
	for {
		s, err := c.quicConn.AcceptStream(ctx)
		if err != nil {
			if isPeerStopping(err) && t.cfg.Stopped != nil {
				t.cfg.Stopped(c.peer)
			}
			return
		}
		if !t.goTracked(func() { t.serveStream(ctx, c, s) }) {
			return
		}
	}
}

// stopping is the reason with which a Transport closes its connections when Run ends. An older release does not know
// this reason, and sees an ordinary close.
const stopping = "stopping"

// isPeerStopping reports whether the peer has closed a connection because the peer is shutting down.
func isPeerStopping(err error) bool {
	app, ok := errors.AsType[*quic.ApplicationError](err)
	return ok && app.Remote && app.ErrorCode == codeClosed && app.ErrorMessage == stopping
}

// serveStream gives one stream to its handler.
func (t *Transport) serveStream(ctx context.Context, c *conn, s *quic.Stream) {
	defer s.ReleaseStreamCredit()
	_ = s.SetReadDeadline(time.Now().Add(typeTimeout)) // never fails
	var typ [1]byte
	if _, err := io.ReadFull(s, typ[:]); err != nil {
		t.refuseStream(s)
		return
	}
	if typ[0] == TypeEnrolment {
		t.serveEnrolment(ctx, c.quicConn, s)
		return
	}
	handler := t.cfg.Handlers[typ[0]]
	if handler == nil {
		t.refuseStream(s)
		return
	}
	t.count.add(streamsServed)
	st := newLimitedStream(c, s, t.limit(typ[0]), &t.count)
	handler(ctx, c.peer, st)
	_ = st.Close() // the handler may have closed it
}

func (t *Transport) refuseStream(s *quic.Stream) {
	t.count.add(refusedStream)
	s.CancelRead(codeProtocol)
	s.CancelWrite(codeProtocol)
}

// openStream opens a stream of a type on a connection.
func (t *Transport) openStream(ctx context.Context, c *conn, typ byte) (Stream, error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	s, err := c.quicConn.OpenStreamSync(ctx)
	if err != nil {
		return nil, err
	}
	st := newLimitedStream(c, s, t.limit(typ), &t.count)
	t.watchPeer(c)
	if _, err := st.Write([]byte{typ}); err != nil {
		return nil, errors.Join(err, st.Close())
	}
	t.count.add(streamsOpened)
	return st, nil
}

// Retryable reports whether a stream failed because its connection was outdated: a newer connection replaced it, or the
// peer has restarted and sent a stateless reset (RFC 9000, section 10.3). Another try uses a new connection.
func Retryable(err error) bool {
	if _, reset := errors.AsType[*quic.StatelessResetError](err); reset {
		return true
	}
	closed, ok := errors.AsType[*quic.ApplicationError](err)
	return ok && closed.ErrorCode == codeReplaced
}
