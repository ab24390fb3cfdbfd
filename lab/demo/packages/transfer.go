//go:build linux

package main

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// The transfer sends about 100 Mbit/s, which leaves CPU time for the package manager on a small machine.
const (
	chunk      = 64 << 10
	chunkPause = 5 * time.Millisecond
)

// transfer is a TCP connection whose far end echoes the data.
type transfer struct {
	near, far net.Conn
	done      chan struct{}
	running   sync.WaitGroup

	// Valid after running.
	sent, received   int64
	stall            time.Duration // the longest time without received data
	sendErr, readErr error
}

func startTransfer(ctx context.Context, from, to *netlab.Host) (*transfer, error) {
	listener, err := to.Listen(ctx, "tcp", netip.AddrPortFrom(to.Addr(), 0).String())
	if err != nil {
		return nil, err
	}
	defer listener.Close()
	t := &transfer{done: make(chan struct{})}
	if t.near, err = from.Dial(ctx, "tcp", listener.Addr().String()); err != nil {
		return nil, err
	}
	if t.far, err = listener.Accept(); err != nil {
		return nil, errors.Join(err, t.near.Close())
	}
	t.running.Go(func() { // ends with the data
		_, _ = io.Copy(t.far, t.far) // the near end sees what is missing
		_ = t.far.Close()
	})
	t.running.Go(t.send)
	t.running.Go(t.receive)
	return t, nil
}

func (t *transfer) send() {
	for b := make([]byte, chunk); t.sendErr == nil; t.sent += chunk {
		select {
		case <-t.done:
			t.sendErr = t.near.(*net.TCPConn).CloseWrite()
			return
		case <-time.After(chunkPause):
			_, t.sendErr = t.near.Write(b)
		}
	}
}

func (t *transfer) receive() {
	for b, last := make([]byte, chunk), time.Now(); ; last = time.Now() {
		n, err := t.near.Read(b)
		t.received, t.stall = t.received+int64(n), max(t.stall, time.Since(last))
		if err != nil {
			if !errors.Is(err, io.EOF) {
				t.readErr = err
			}
			return
		}
	}
}

// stop ends the transfer. The error says that the connection broke.
func (t *transfer) stop() (bytes int64, stall time.Duration, err error) {
	close(t.done)
	end := time.Now().Add(testwait.Deadline)
	_, _ = t.near.SetDeadline(end), t.far.SetDeadline(end) // fails only if it is closed
	t.running.Wait()
	if err = errors.Join(t.sendErr, t.readErr, t.near.Close()); err == nil && t.received != t.sent {
		err = io.ErrUnexpectedEOF
	}
	return t.received, t.stall, err
}
