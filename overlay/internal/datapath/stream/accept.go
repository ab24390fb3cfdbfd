package stream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// serveAccepted serves an accepted connection until it ends. The connection carries either an introduction and then
// further streams, or a single enrolment.
func (t *Transport) serveAccepted(q *quic.Conn) {
	if pausedInHandshake(q) { // The process was suspended during the handshake, so the RTT estimate is useless.
		t.drop(q, codeClosed, "idle")
		return
	}
	if !t.track(q) {
		t.drop(q, codeClosed, "closed")
		return
	}
	t.count.add(accepted)
	c, err := t.firstStream(q)
	if err != nil {
		t.log.Debug("connection refused", "endpoint", addrPort(q.RemoteAddr()), "err", err)
		code := quic.ApplicationErrorCode(codeProtocol)
		if errors.Is(err, ErrRefused) {
			code = codeRefused
		}
		t.drop(q, code, "refused")
		return
	}
	if c == nil { // The connection was for an enrolment, which is over.
		t.drop(q, codeClosed, "done")
		return
	}
	// The client is a known member, so it stops counting against the limits for unauthenticated clients. It frees its
	// slot among the pending clients, and its handshake counts against the member's rate instead of the source's rate.
	releaseSlot(q.Context())
	t.filter.rate.chargeMember(sourceOf(addrPort(q.RemoteAddr()).Addr()), c.peer)
	t.log.Debug("connection accepted", "peer", c.peer, "endpoint", addrPort(q.RemoteAddr()))
	t.serve(c)
}

// firstStream serves the first stream of a connection. It returns the
// registered connection after an introduction, nil after an enrolment.
func (t *Transport) firstStream(q *quic.Conn) (*conn, error) {
	start := time.Now()
	deadline := start.Add(introduceTimeout)
	ctx, cancel := context.WithDeadline(q.Context(), deadline)
	defer cancel()
	s, err := q.AcceptStream(ctx)
	if err != nil {
		t.count.add(refusedFirstStream)
		return nil, fmt.Errorf("wait for first stream: %w", err)
	}
	defer s.ReleaseStreamCredit() // Until then, the stream counts against the number of streams that the peer may open.
	_ = s.SetDeadline(deadline)   // never fails
	var typ [1]byte
	if _, err := io.ReadFull(s, typ[:]); err != nil {
		t.count.add(refusedFirstStream)
		return nil, fmt.Errorf("read type of first stream: %w", err)
	}
	switch typ[0] {
	case TypeIntroduction:
		return t.acceptIntroduction(q, s)
	case TypeEnrolment:
		return nil, t.acceptEnrolment(q, s, start.Add(enrolTimeout))
	default:
		t.count.add(refusedFirstStream)
		return nil, fmt.Errorf("first stream has type %d", typ[0])
	}
}

// acceptIntroduction verifies the introduction of the dialler and answers with ours.
func (t *Transport) acceptIntroduction(q *quic.Conn, s *quic.Stream) (*conn, error) {
	intro, err := readMessage(s, MaxIntroduction)
	if err != nil {
		t.count.add(refusedIntroduction)
		return nil, fmt.Errorf("read introduction: %w", err)
	}
	c, err := t.verify(q, intro)
	if err != nil {
		t.count.add(refusedIntroduction)
		return nil, err
	}
	// Register the connection before the dialler gets the answer. The rule for two gateways that dial each other at the
	// same time relies on that order. The second argument of register matters only for a dialled connection.
	if _, err := t.register(c, 0); err != nil {
		return nil, err
	}
	if err := writeLastMessage(s, t.cfg.Introduce()); err != nil {
		t.unregister(c)
		return nil, fmt.Errorf("answer introduction: %w", err)
	}
	t.count.add(introduced)
	return c, nil
}

// writeLastMessage writes a message, and closes the sending direction of the stream.
func writeLastMessage(s *quic.Stream, b []byte) error {
	if _, err := s.Write(appendMessage(nil, b)); err != nil {
		return err
	}
	return s.Close()
}

// verify checks an introduction with Config.Verify, and returns the connection, which is not registered yet. All errors
// match ErrRefused.
func (t *Transport) verify(q *quic.Conn, intro []byte) (*conn, error) {
	if t.cfg.Verify == nil || t.cfg.Introduce == nil {
		return nil, fmt.Errorf("%w: introductions are not accepted here", ErrRefused)
	}
	identity, err := identityOf(q.ConnectionState().TLS)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	peer, err := t.cfg.Verify(identity, intro, via.Named(addrPort(q.RemoteAddr())))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	return &conn{quicConn: q, peer: peer, identity: identity, via: t.validatedAddress(peer)}, nil
}

// acceptEnrolment serves a connection that is only for an enrolment. It returns when the client has closed the
// connection, and at end at the latest. A second stream ends the connection.
func (t *Transport) acceptEnrolment(q *quic.Conn, s *quic.Stream, end time.Time) error {
	ctx, cancel := context.WithDeadline(q.Context(), end)
	defer cancel()
	over := make(chan struct{})
	refuseSecondStream := func() {
		defer close(over)
		if _, err := q.AcceptStream(ctx); err == nil {
			t.count.add(refusedStream)
			t.drop(q, codeProtocol, "one stream only")
		}
	}
	if !t.goTracked(refuseSecondStream) {
		return ErrClosed
	}
	t.serveEnrolment(ctx, q, s)
	<-over // the client closed, time is up, or there was a second stream
	return nil
}

// serveEnrolment answers one encrypted request within the time limits, and resets the stream if that fails.
func (t *Transport) serveEnrolment(ctx context.Context, q *quic.Conn, s *quic.Stream) {
	ctx, cancel := context.WithTimeout(ctx, enrolTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	_ = s.SetReadDeadline(time.Now().Add(introduceTimeout)) // never fails
	_ = s.SetWriteDeadline(deadline)
	if err := t.answerEnrolment(ctx, q, s); err != nil {
		t.count.add(refusedEnrolment)
		t.log.Debug("enrolment refused", "endpoint", addrPort(q.RemoteAddr()), "err", err)
		s.CancelRead(codeRefused)
		s.CancelWrite(codeRefused)
		return
	}
	t.count.add(enrolments)
}

func (t *Transport) answerEnrolment(ctx context.Context, q *quic.Conn, s *quic.Stream) error {
	if t.cfg.Enrol == nil {
		return errors.New("no enrolment here")
	}
	sealed, err := readMessage(s, MaxEnrolRequest)
	if err != nil {
		return fmt.Errorf("read request: %w", err)
	}
	reply, err := t.cfg.Enrol(ctx, sealed, via.Named(addrPort(q.RemoteAddr())))
	if err != nil {
		return err
	}
	if len(reply) == 0 || len(reply) > MaxEnrolReply {
		return fmt.Errorf("reply: %w: %d bytes", errFrame, len(reply))
	}
	s.CancelRead(codeClosed)
	return writeLastMessage(s, reply)
}
