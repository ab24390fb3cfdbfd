package openvpn

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// handshakeLimiter leaves CPU time for connected clients: one TLS handshake computes at a time, and after a burst all
// handshakes together get a share of one CPU.
type handshakeLimiter struct {
	// next is a semaphore. Its value is the time from which the next handshake may compute.
	next chan time.Time
}

const (
	handshakeShare = 4               // handshakes get a quarter of one CPU
	handshakeBurst = 2 * time.Second // the computing time that handshakes may use without a pause
)

func newHandshakeLimiter() *handshakeLimiter {
	l := &handshakeLimiter{next: make(chan time.Time, 1)}
	l.next <- time.Time{}
	return l
}

// acquire waits until the caller may compute, or until ctx ends. The caller then calls release, which is idempotent.
func (l *handshakeLimiter) acquire(ctx context.Context) (release func()) {
	var next time.Time
	select {
	case next = <-l.next:
	case <-ctx.Done():
		return func() {}
	}
	if wait := time.Until(next); wait > 0 {
		_ = sleep.For(ctx, wait) // the handshake ends with ctx too
	}
	start := time.Now()
	// Each second of computing moves next forward by handshakeShare seconds. Idle time earns credit for at most one burst.
	if full := start.Add(-handshakeShare * handshakeBurst); next.Before(full) {
		next = full
	}
	return sync.OnceFunc(func() { l.next <- next.Add(handshakeShare * time.Since(start)) })
}

// hookedConn is a connection with a replaceable Read.
type hookedConn struct {
	net.Conn
	read func([]byte) (int, error)
}

func (c *hookedConn) Read(b []byte) (int, error) { return c.read(b) }

// limit wraps the stream of a TLS handshake. The handshake computes between two reads, so the wrapper acquires the limiter
// after each read and releases it before the next read. done releases the limiter and ends the limiting.
func (l *handshakeLimiter) limit(ctx context.Context, stream net.Conn) (_ net.Conn, done func()) {
	release := func() {}
	conn := &hookedConn{stream, func(b []byte) (int, error) {
		release()
		n, err := stream.Read(b)
		if err != nil {
			return n, err
		}
		release = l.acquire(ctx)
		if ctx.Err() != nil {
			return 0, net.ErrClosed
		}
		return n, nil
	}}
	return conn, func() {
		release()
		conn.read = stream.Read
	}
}
