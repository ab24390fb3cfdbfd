package stream

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// conn is a connection whose introduction was accepted.
type conn struct {
	quicConn *quic.Conn
	peer     trust.GatewayID
	identity trust.IdentityKey
	dialled  bool   // this gateway has dialled the connection
	serial   uint64 // order of registration
	// via is the validated address of the peer when the connection was made. It is invalid if the peer had none.
	// Transport.current compares it with the present address, to notice that the peer has moved. Guarded by Transport.mu.
	via netip.AddrPort

	streams atomic.Int64 // the number of open streams, whichever side has opened them
	watched atomic.Bool  // detectDeadPeer is running for the connection

	unsampled unsampled // used only by endLivelocks
}

// peerConns holds the connections of one peer.
type peerConns struct {
	current  *conn // used for new streams
	draining *conn // replaced a moment ago; still serves
}

// register makes c the current connection of its peer, lets the previous connection drain, and returns c.
//
// The exception is that both gateways have dialled each other at the same time, and the peer has the smaller key (see the
// package comment). register then closes c, and returns the connection that the peer has dialled. To detect that case,
// since is Transport.serial at the start of the dial. It is unused for an accepted connection.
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
	if p.draining != nil { // Only one connection of a peer drains at a time.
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

// current returns the connection for new streams to a peer, or nil if a dial is needed. A dial is also needed if the
// peer's validated path has changed since the connection was made. The old connection then only finishes its streams.
// The reason is that a QUIC client does not follow a server that has moved (RFC 9000, section 9), and gives up only
// after a minute.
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
	// A dial that the peer has already answered has reached the peer's present process, so that dial goes on.
	if shared := t.sharedDials[peer]; shared != nil && !shared.answered {
		delete(t.sharedDials, peer)
		shared.cancel(errOutdated)
	}
	p := t.peers[peer]
	if p == nil || t.closed {
		return // If Run is ending, it closes the open connections itself.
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

// stopping is the reason with which a Transport closes its connections when Run ends.
const stopping = "stopping"

// isPeerStopping reports whether the peer has closed a connection because the peer is shutting down.
func isPeerStopping(err error) bool {
	app, ok := errors.AsType[*quic.ApplicationError](err)
	return ok && app.Remote && app.ErrorCode == codeClosed && app.ErrorMessage == stopping
}

// serveStream gives one stream to its handler.
func (t *Transport) serveStream(ctx context.Context, c *conn, s *quic.Stream) {
	defer s.ReleaseStreamCredit()                      // Until then, the stream counts against the number of streams that the peer may open.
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
	// After its first packets were lost, the stream would wait for the long backoff.
	if left := t.filter.muted.left(addrPort(c.quicConn.RemoteAddr())); left > 0 && !loop.Sleep(ctx, left) {
		return nil, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	s, err := c.quicConn.OpenStreamSync(ctx)
	if err != nil {
		return nil, err
	}
	st := newLimitedStream(c, s, t.limit(typ), &t.count)
	t.watchPeer(c) // If the peer is dead, the stream fails early instead of at its deadline.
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
