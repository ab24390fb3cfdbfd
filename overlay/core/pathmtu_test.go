package core_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"io"
	"net"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// narrowConn is a socket on a line of 1,280 bytes that says nothing about what is longer.
type narrowConn struct{ net.PacketConn }

func (c narrowConn) WriteTo(b []byte, to net.Addr) (int, error) {
	if len(b) > 1280-28 {
		return len(b), nil
	}
	return c.PacketConn.WriteTo(b, to)
}

func TestProgramsCopyOverANarrowLine(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		open := func(i int, store core.Store) *core.Mesh {
			cfg := p.config(i, store)
			listen := cfg.ListenPacket
			cfg.ListenPacket = func(ctx context.Context, port uint16) (net.PacketConn, error) {
				c, err := listen(ctx, port)
				return narrowConn{c}, err
			}
			return mustOpen(t, cfg)
		}
		a := open(0, mustInit(t, "a", "10.1.0.0/24"))
		b := open(1, p.join(a, 1, "b", "10.2.0.0/24"))
		l, err := a.Listen("tcp", ":80")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		data := make([]byte, 200_000)
		_, _ = rand.Read(data)
		go func() { // ends with the listener
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				_, _ = c.Write(data) // the reader finds out
				c.Close()
			}
		}()
		for _, when := range []string{"before the line is measured", "afterwards"} {
			c, err := b.DialContext(t.Context(), "tcp", "a:80")
			if err != nil {
				t.Fatal(err)
			}
			_ = c.SetDeadline(time.Now().Add(time.Minute))
			if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, data) {
				t.Fatalf("%s: %d of %d bytes: %v", when, len(got), len(data), err)
			}
			c.Close()
		}
	})
}
