package stream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Introduce dials along a path, exchanges introductions with whichever gateway answers, and returns that gateway's ID.
// The connection becomes the current connection to that peer. The error is ErrClosed, ErrRefused (either side refused
// the other), the error of ctx, or the error of the dial.
func (t *Transport) Introduce(ctx context.Context, to via.Path) (trust.GatewayID, error) {
	c, err := t.connect(ctx, to.Name(), nil)
	if err != nil {
		return trust.GatewayID{}, fmt.Errorf("introduce to %s: %w", to, err)
	}
	return c.peer, nil
}

// OpenStream opens a stream of a type to a peer. It uses the current connection, or dials the peer's validated address.
// Callers that ask at the same time share one dial. If the connection or the dial turns out to be outdated, OpenStream
// tries once more. The error is ErrNoPath, ErrWrongPeer, or one of the errors of Introduce.
func (t *Transport) OpenStream(ctx context.Context, peer trust.GatewayID, typ byte) (Stream, error) {
	for retried := false; ; retried = true {
		s, again, err := t.tryStream(ctx, peer, typ)
		if err == nil {
			return s, nil
		}
		if retried || !again {
			return nil, fmt.Errorf("open stream to %s: %w", peer.Short(), err)
		}
	}
}

// tryStream is one try of OpenStream. again says that the connection had just ended or
// the peer moved meanwhile, so that another try may succeed.
func (t *Transport) tryStream(ctx context.Context, peer trust.GatewayID, typ byte) (_ Stream, again bool, err error) {
	c := t.current(peer)
	if c == nil {
		c, err = t.reach(ctx, peer)
		if err != nil {
			return nil, errors.Is(err, errOutdated), err
		}
	}
	s, err := t.openStream(ctx, c, typ)
	// quic-go ends the streams of a connection a moment before it ends the connection's context. Wait for the context,
	// because the check below and the next try read from it that the connection has ended.
	if errors.Is(err, net.ErrClosed) {
		select {
		case <-c.quicConn.Context().Done():
		case <-ctx.Done():
		}
	}
	if err != nil {
		connectionEnded := c.quicConn.Context().Err() != nil
		return nil, connectionEnded, err
	}
	return s, false, nil
}

// validatedAddress returns the address of a peer's validated path, or an invalid address if there is no such path.
func (t *Transport) validatedAddress(peer trust.GatewayID) netip.AddrPort {
	if t.cfg.Path == nil {
		return netip.AddrPort{}
	}
	to, ok := t.cfg.Path(peer)
	if !ok {
		return netip.AddrPort{}
	}
	return to.Name()
}

// Enrol dials along a path, sends an encrypted enrolment request and returns the encrypted reply. It
// needs no introduction of ours.
func (t *Transport) Enrol(ctx context.Context, to via.Path, sealed []byte) ([]byte, error) {
	if len(sealed) == 0 || len(sealed) > MaxEnrolRequest {
		return nil, fmt.Errorf("enrol at %s: %w: %d bytes", to, errFrame, len(sealed))
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout+enrolTimeout)
	defer cancel()
	q, err := t.dial(ctx, to.Name())
	if err != nil {
		return nil, fmt.Errorf("enrol at %s: %w", to, err)
	}
	defer t.drop(q, codeClosed, "done")
	reply, err := exchange(ctx, q, TypeEnrolment, sealed, MaxEnrolReply)
	if err != nil {
		return nil, fmt.Errorf("enrol at %s: %w", to, err)
	}
	return reply, nil
}

// sharedDial is a dial to a peer for which several callers of OpenStream may wait.
type sharedDial struct {
	peer     trust.GatewayID
	to       netip.AddrPort
	cancel   context.CancelCauseFunc
	answered bool          // the peer has sent its introduction, so Disconnect spares the dial; guarded by Transport.mu
	done     chan struct{} // closed when conn and err are set
	conn     *conn
	err      error
}

// errOutdated ends a dial whose peer restarted or moved meanwhile.
var errOutdated = errors.New("the peer restarted or moved meanwhile")

// reach dials a peer's validated address or joins the dial in flight, and waits for the connection. If ctx ends, the
// dial goes on for the other callers.
func (t *Transport) reach(ctx context.Context, peer trust.GatewayID) (*conn, error) {
	shared, err := t.joinDial(peer)
	if err != nil {
		return nil, err
	}
	select {
	case <-shared.done:
		return shared.conn, shared.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// joinDial returns the dial in flight to the peer's validated address, and starts that dial if there is none. It cancels
// a dial to an outdated address of the peer.
func (t *Transport) joinDial(peer trust.GatewayID) (*sharedDial, error) {
	to := t.validatedAddress(peer)
	if !to.IsValid() {
		return nil, ErrNoPath
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return nil, ErrClosed
	}
	if shared := t.sharedDials[peer]; shared != nil {
		if shared.to == to {
			return shared, nil
		}
		shared.cancel(errOutdated)
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	shared := &sharedDial{peer: peer, to: to, cancel: cancel, done: make(chan struct{})}
	t.sharedDials[peer] = shared
	t.wg.Go(func() { // ends with the dial: after dialTimeout or with Run at the latest
		defer cancel(nil)
		shared.conn, shared.err = t.connect(ctx, to, shared)
		if shared.err != nil && errors.Is(context.Cause(ctx), errOutdated) {
			shared.err = errOutdated
		}
		t.mu.Lock()
		if t.sharedDials[peer] == shared {
			delete(t.sharedDials, peer)
		}
		t.mu.Unlock()
		close(shared.done)
		if errors.Is(shared.err, ErrRefused) && t.cfg.Refused != nil {
			t.cfg.Refused(peer)
		}
	})
	return shared, nil
}

// connect dials an address, exchanges introductions, and registers and serves the connection. shared names the expected
// peer, or is nil if any gateway may answer. connect returns the connection to use. If the peer has dialled at the same
// time and its dial wins (see the package comment), that is the connection which the peer has dialled.
func (t *Transport) connect(ctx context.Context, to netip.AddrPort, shared *sharedDial) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	t.mu.Lock()
	since := t.serial // With this, register recognises a connection that was accepted during this dial.
	t.mu.Unlock()
	q, err := t.dial(ctx, to)
	if err != nil {
		t.count.add(dialFailed)
		return nil, err
	}
	c, err := t.introduce(ctx, q, shared)
	if err != nil {
		t.count.add(dialFailed)
		t.drop(q, codeRefused, "refused")
		return nil, err
	}
	c.dialled = true
	if shared != nil {
		c.via = to
	}
	use, err := t.register(c, since)
	if err != nil {
		t.drop(q, codeClosed, "closed")
		return nil, err
	}
	t.count.add(dialled)
	if use == c && !t.goTracked(func() { t.serve(c) }) {
		t.unregister(c)
		t.drop(q, codeClosed, "closed")
		return nil, ErrClosed
	}
	t.log.Debug("connection made", "peer", c.peer, "endpoint", to, "crossed", use != c)
	return use, nil
}

// dial does the QUIC handshake with an address, and tracks the connection. It first waits until Run has begun and
// fewer than maxDials dials are in flight.
func (t *Transport) dial(ctx context.Context, to netip.AddrPort) (*quic.Conn, error) {
	select {
	case <-t.started:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	select {
	case t.dialSlots <- struct{}{}:
		defer func() { <-t.dialSlots }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	t.filter.expect(to) // The server's Initial packets are exempt from the rate limit during the dial.
	defer t.filter.forget(to)
	q, err := t.quic.Dial(ctx, net.UDPAddrFromAddrPort(to), t.client, quicConfig())
	if err != nil {
		return nil, t.translate(err)
	}
	if pausedInHandshake(q) { // The process was suspended during the handshake, so the RTT estimate is useless.
		t.drop(q, codeClosed, "idle")
		return nil, errPaused
	}
	if !t.track(q) {
		t.drop(q, codeClosed, "closed")
		return nil, ErrClosed
	}
	return q, nil
}

// introduce sends our introduction and verifies the answer.
func (t *Transport) introduce(ctx context.Context, q *quic.Conn, shared *sharedDial) (*conn, error) {
	if t.cfg.Introduce == nil {
		return nil, errors.New("no introduction of our own")
	}
	intro, err := exchange(ctx, q, TypeIntroduction, t.cfg.Introduce(), MaxIntroduction)
	if err != nil {
		return nil, t.translate(err)
	}
	if shared != nil {
		// The introduction may be the first news of the peer's restart. A Disconnect for that restart must not cancel this dial.
		t.mu.Lock()
		shared.answered = true
		t.mu.Unlock()
	}
	c, err := t.verify(q, intro)
	if err != nil {
		return nil, err
	}
	if shared != nil && c.peer != shared.peer {
		return nil, fmt.Errorf("%w: %s", ErrWrongPeer, c.peer.Short())
	}
	return c, nil
}

// exchange opens the first stream of a connection, writes one message and reads one.
func exchange(ctx context.Context, q *quic.Conn, typ byte, b []byte, limit int) ([]byte, error) {
	s, err := q.OpenStreamSync(ctx)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = s.SetDeadline(time.Now()) }) // never fails
	defer stop()
	if _, err := s.Write([]byte{typ}); err != nil {
		return nil, err
	}
	if err := writeLastMessage(s, b); err != nil {
		return nil, err
	}
	reply, err := readMessage(s, limit)
	s.CancelRead(codeClosed)
	if err != nil && ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return reply, err
}

// translate turns errors of quic-go into ours where a caller can tell them apart.
func (t *Transport) translate(err error) error {
	var app *quic.ApplicationError
	switch {
	case errors.Is(err, quic.ErrTransportClosed):
		return ErrClosed
	case errors.As(err, &app) && app.Remote && app.ErrorCode == codeRefused:
		return ErrRefused
	}
	return err
}
