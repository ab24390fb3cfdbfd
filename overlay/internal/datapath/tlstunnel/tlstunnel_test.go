package tlstunnel

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/traversal/via"
)

// end is one gateway's lines and what came in by them.
type end struct {
	*Pool
	mu  sync.Mutex // guards got
	got []received
}

type received struct {
	text string
	from netip.AddrPort
}

func newEnd(t *testing.T, ours func([]byte) bool) *end {
	t.Helper()
	e := new(end)
	e.Pool = New(Config{Ours: ours, Receive: func(b []byte, from via.Path) {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.got = append(e.got, received{string(b), from.Name()})
	}})
	t.Cleanup(e.Close)
	return e
}

func (e *end) received() []received {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.got)
}

// listen lets e take connections, and returns where and how that ends.
func (e *end) listen(t *testing.T, at string) (netip.AddrPort, func()) {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- e.Serve(ctx, l) }()
	var once sync.Once
	end := func() {
		once.Do(func() {
			stop()
			if err := <-ended; err != nil {
				t.Error(err)
			}
		})
	}
	t.Cleanup(end)
	return netip.MustParseAddrPort(l.Addr().String()), end
}

func TestDatagramsGoBothWays(t *testing.T) {
	server, client := newEnd(t, nil), newEnd(t, nil)
	at, _ := server.listen(t, "127.0.0.1:0")
	way := client.To(at)
	if !way.IsTLS() || client.End(way) != at || client.End(via.TLS(netip.MustParseAddrPort("192.0.2.1:1"))).IsValid() {
		t.Fatalf("way %v leads to %v", way, client.End(way))
	}
	long := string(bytes.Repeat([]byte("long"), MaxDatagram/4))
	if !client.Send(way, [][]byte{[]byte("one"), {}, []byte(long), make([]byte, MaxDatagram+1)}) {
		t.Fatal("no way")
	}
	testwait.True(t, "datagrams", func() bool { return len(server.received()) == 3 })
	got := server.received()
	if got[0].text != "one" || got[1].text != "" || got[2].text != long {
		t.Errorf("got %.99v", got)
	}
	back := got[0].from
	if !server.Send(via.Named(back), [][]byte{[]byte("answer")}) {
		t.Fatal("no way back")
	}
	testwait.True(t, "answer", func() bool { return len(client.received()) == 1 })
	if got := client.received()[0]; got != (received{"answer", way.Name()}) {
		t.Errorf("got %+v", got)
	}
	client.Close()
	testwait.True(t, "end of the way back", func() bool { return !server.Send(via.Named(back), [][]byte{[]byte("late")}) })
	if client.Send(way, nil) {
		t.Error("a way after Close")
	}
}

func TestConnectionIsMadeAnew(t *testing.T) {
	server, client := newEnd(t, nil), newEnd(t, nil)
	at, end := server.listen(t, "127.0.0.1:0")
	way := client.To(at)
	client.Send(way, [][]byte{[]byte("before")})
	testwait.True(t, "first", func() bool { return len(server.received()) == 1 })
	end()
	server.Close()
	again := newEnd(t, nil)
	again.listen(t, at.String())
	testwait.True(t, "first after the restart", func() bool {
		client.Send(way, [][]byte{[]byte("after")})
		return len(again.received()) > 0
	})
}

// Whoever does not know the mesh gets no way back, no memory and no answer.
func TestStrangersAreNotHeard(t *testing.T) {
	var judged atomic.Int32
	server := newEnd(t, func(b []byte) bool {
		judged.Add(1)
		return bytes.HasPrefix(b, []byte("ours"))
	})
	at, _ := server.listen(t, "127.0.0.1:0")
	conn, err := tls.Dial("tcp", at.String(), clientConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	frame := func(s string) []byte { return append([]byte{byte(len(s) >> 8), byte(len(s))}, s...) }
	if _, err := conn.Write(slices.Concat(frame("stranger"), frame("more"))); err != nil {
		t.Fatal(err)
	}
	local := via.TLS(netip.MustParseAddrPort(conn.LocalAddr().String()))
	testwait.True(t, "look at both", func() bool { return judged.Load() == 2 })
	if server.Send(local, [][]byte{[]byte("x")}) || len(server.received()) != 0 {
		t.Errorf("a stranger was heard: %+v", server.received())
	}
	if _, err := conn.Write(slices.Concat(frame("ours"), frame("stranger"))); err != nil {
		t.Fatal(err)
	}
	testwait.True(t, "member", func() bool { return len(server.received()) == 2 })
}

func TestOneHostHasFewConnections(t *testing.T) {
	server := newEnd(t, nil)
	at, _ := server.listen(t, "127.0.0.1:0")
	var open []net.Conn
	for range maxOfOne + 4 {
		c, err := new(net.Dialer).DialContext(t.Context(), "tcp", at.String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		open = append(open, c)
	}
	for i, c := range open[maxOfOne:] {
		_ = c.SetReadDeadline(time.Now().Add(testwait.Deadline))
		if _, err := c.Read(make([]byte, 1)); err == nil || isTimeout(err) {
			t.Errorf("connection %d above the limit is open: %v", i, err)
		}
	}
	server.Pool.mu.Lock()
	if got := server.Pool.total; got != maxOfOne { // so greetTime has not closed the others
		t.Errorf("%d connections are open, want %d", got, maxOfOne)
	}
	server.Pool.mu.Unlock()
	for _, c := range open {
		_ = c.Close()
	}
	testwait.True(t, "room again", func() bool {
		server.Pool.mu.Lock()
		defer server.Pool.mu.Unlock()
		return server.Pool.total == 0 && len(server.accepted) == 0
	})
}

func isTimeout(err error) bool {
	e, ok := err.(net.Error) //nolint:errorlint // as the socket returns it
	return ok && e.Timeout()
}

// Probes pass what fills the connection.
func TestShortOnesOvertake(t *testing.T) {
	c := newTunnel(New(Config{}), via.Named(netip.AddrPort{}), netip.AddrPort{})
	for i := range 2 * longQueue {
		c.push(fmt.Append(make([]byte, shortDatagram), i))
	}
	for i := range shortQueue + 1 {
		c.push(fmt.Append(nil, i))
	}
	if len(c.long) != longQueue || len(c.short) != shortQueue {
		t.Fatalf("%d long and %d short ones wait", len(c.long), len(c.short))
	}
	if first := string(*<-c.short); first != "1" {
		t.Errorf("the oldest probe is %q", first)
	}
	if first := string((*<-c.long)[shortDatagram:]); first != "0" {
		t.Errorf("the oldest packet is %q", first)
	}
}
