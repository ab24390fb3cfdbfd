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

// TCP copies until both directions have ended, and closes both connections. It passes a half-close on. After an error,
// or when ctx ends, it resets both connections, so that neither peer mistakes a truncated stream for a complete stream.
func TCP(ctx context.Context, a, b net.Conn) {
	abort := func() { Reset(a); Reset(b) }
	defer context.AfterFunc(ctx, abort)()
	pass := func(to, from net.Conn) {
		_, err := io.Copy(struct{ io.Writer }{to}, struct{ io.Reader }{from}) // WriteTo would bypass the Read of a wrapper
		if half, ok := to.(interface{ CloseWrite() error }); ok && err == nil {
			_ = half.CloseWrite() // If the connection has failed, the copy in the other direction notices that.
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

// UDP copies datagrams, one for each Read and Write, and drops a datagram that cannot be sent. It stops when ctx ends,
// a Read fails, a Write is refused (IsRefused), or the flow was idle for between one and two UDPIdle
// (os.ErrDeadlineExceeded). It then closes a and b, and returns the cause.
func UDP(ctx context.Context, a, b io.ReadWriteCloser) error {
	ctx, end := context.WithCancelCause(ctx)
	var active atomic.Bool // a datagram has arrived in the current period of UDPIdle
	pass := func(to, from io.ReadWriteCloser) {
		buf := make([]byte, MaxDatagram)
		for {
			n, err := from.Read(buf)
			if err != nil {
				end(err)
				return
			}
			active.Store(true)
			if _, err := to.Write(buf[:n]); IsRefused(err) {
				end(err)
				return
			}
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
	const wsaeconnrefused = syscall.Errno(10061) // Winsock's code. On Windows, syscall.ECONNREFUSED is a value that Go invents.
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, wsaeconnrefused)
}
