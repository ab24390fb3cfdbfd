// Package netcopy copies between two connections in both directions, as a proxy does.
package netcopy

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// UDPIdle is how long a UDP flow lasts without a datagram: the minimum for a NAT (RFC 4787, REQ-5).
	UDPIdle = 2 * time.Minute
	// MaxDatagram is enough for any UDP payload.
	MaxDatagram = 1 << 16
)

// TCP copies until both directions have ended, and closes both connections. It passes a half-close on. After an
// error, or when ctx ends, it resets both, so that neither peer takes a cut stream for a whole one.
func TCP(ctx context.Context, a, b net.Conn) {
	abort := func() { Reset(a); Reset(b) }
	defer context.AfterFunc(ctx, abort)()
	pass := func(to, from net.Conn) {
		_, err := io.Copy(struct{ io.Writer }{to}, struct{ io.Reader }{from}) // WriteTo would bypass the Read of a wrapper
		if half, ok := to.(interface{ CloseWrite() error }); ok && err == nil {
			_ = half.CloseWrite() // the other direction sees a failed connection too
			return
		}
		abort()
	}
	var wg sync.WaitGroup
	wg.Go(func() { pass(a, b) })
	pass(b, a)
	wg.Wait()
	_, _ = a.Close(), b.Close()
}

// Reset closes a TCP connection with a reset.
func Reset(c net.Conn) {
	if tcp, ok := c.(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(0) // fails if it is closed already
	}
	_ = c.Close()
}

// UDP copies datagrams, one for each Read and Write, until ctx ends, an end fails, or the flow was idle for one to two
// UDPIdle (os.ErrDeadlineExceeded). It closes both ends and returns the cause. A datagram that cannot be sent is dropped.
func UDP(ctx context.Context, a, b io.ReadWriteCloser) error {
	ctx, end := context.WithCancelCause(ctx)
	var active atomic.Bool
	pass := func(to, from io.ReadWriteCloser) {
		buf := make([]byte, MaxDatagram)
		for {
			n, err := from.Read(buf)
			if err == nil {
				active.Store(true)
				if _, err = to.Write(buf[:n]); !IsRefused(err) {
					continue
				}
			}
			end(err)
			return
		}
	}
	var wg sync.WaitGroup
	wg.Go(func() { pass(a, b) })
	wg.Go(func() { pass(b, a) })
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-time.After(UDPIdle):
			if !active.Swap(false) {
				end(os.ErrDeadlineExceeded)
			}
		}
	}
	end(nil)
	_, _ = a.Close(), b.Close()
	wg.Wait()
	return context.Cause(ctx)
}

// IsRefused reports whether err says that no process listens on a port.
func IsRefused(err error) bool {
	const wsaeconnrefused = syscall.Errno(10061) // Winsock's; there syscall.ECONNREFUSED is made up by Go
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, wsaeconnrefused)
}
