//go:build linux

package netlab

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"time"
)

// CopyOptions describe a transfer over one TCP connection.
type CopyOptions struct {
	// From and To are host names.
	From, To string
	// Bytes is how many there are; 0 means as many as pass until [Copy.Finish].
	Bytes int64
	// Rate is in bytes per second; 0 means as fast as can be.
	Rate int64
}

// Copy is a running transfer of which every byte is compared.
type Copy struct {
	options CopyOptions
	block   []byte // is sent again and again
	enough  atomic.Bool
	arrived atomic.Int64
	done    chan struct{}

	// Valid once done is closed.
	gap time.Duration
	err error
}

// copyBlock is a prime number, so that no packet that is missing or doubled leaves the rest in step.
const copyBlock = 65521

// StartCopy connects and begins. The transfer is broken off when ctx ends.
func (w *World) StartCopy(ctx context.Context, o CopyOptions) (*Copy, error) {
	l, err := w.Host(o.To).Listen(ctx, "tcp", netip.AddrPortFrom(w.Host(o.To).Addr(), 0).String())
	if err != nil {
		return nil, err
	}
	defer l.Close()
	defer context.AfterFunc(ctx, func() { _ = l.Close() })() // Accept reports it
	out, err := w.Host(o.From).Dial(ctx, "tcp", l.Addr().String())
	if err != nil {
		return nil, err
	}
	in, err := l.Accept()
	if err != nil {
		return nil, errors.Join(err, out.Close())
	}
	c := &Copy{options: o, block: make([]byte, copyBlock), done: make(chan struct{})}
	_, _ = rand.Read(c.block)                           // never fails
	hangUp := func() { _, _ = in.Close(), out.Close() } // who uses them reports it
	forget := context.AfterFunc(ctx, hangUp)
	sent := make(chan error, 1)
	go func() { sent <- c.send(out.(*net.TCPConn)) }() // both end with the connection
	go func() {
		defer close(c.done)
		err := c.receive(in)
		forget()
		hangUp()
		c.err = errors.Join(err, <-sent)
	}()
	return c, nil
}

func (c *Copy) send(out *net.TCPConn) error {
	o := c.options
	for sent := int64(0); sent < o.Bytes || o.Bytes == 0 && !c.enough.Load(); {
		b := c.block
		if o.Bytes > 0 {
			b = b[:min(copyBlock, o.Bytes-sent)]
		}
		if _, err := out.Write(b); err != nil {
			return errors.Join(err, out.Close())
		}
		sent += int64(len(b))
		if o.Rate > 0 {
			time.Sleep(copyBlock * time.Second / time.Duration(o.Rate))
		}
	}
	return out.CloseWrite()
}

func (c *Copy) receive(in net.Conn) error {
	b := make([]byte, copyBlock)
	for last := time.Now(); ; last = time.Now() {
		have := c.arrived.Load()
		want := c.block[have%copyBlock:]
		n, err := in.Read(b[:len(want)])
		c.gap = max(c.gap, time.Since(last))
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("copy from %s to %s, after %d bytes: %w", c.options.From, c.options.To, have, err)
		case !bytes.Equal(b[:n], want[:n]):
			return fmt.Errorf("copy from %s to %s: wrong bytes after %d", c.options.From, c.options.To, have)
		}
		c.arrived.Add(int64(n))
	}
}

// Arrived is how many bytes have so far.
func (c *Copy) Arrived() int64 { return c.arrived.Load() }

// Await returns when so many more bytes have arrived.
func (c *Copy) Await(ctx context.Context, more int64) error {
	goal := c.Arrived() + more
	if err := poll(ctx, func() bool { return c.Arrived() >= goal }); err != nil {
		return fmt.Errorf("copy from %s to %s stands at %d bytes: %w", c.options.From, c.options.To, c.Arrived(), err)
	}
	return nil
}

// Finish waits until all has arrived, and returns the longest time in which nothing did.
func (c *Copy) Finish() (gap time.Duration, err error) {
	c.enough.Store(true)
	<-c.done
	return c.gap, c.err
}
