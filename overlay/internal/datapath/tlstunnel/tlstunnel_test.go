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
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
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
	e.Pool = New(Config{IsMeshDatagram: ours, Receive: func(b []byte, from via.Path) {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.got = append(e.got, received{string(b), from.Name()})
	}})
	t.Cleanup(e.Close)
	return e
}

func (e *end) send(way via.Path, bufs [][]byte) bool {
	_, ok := e.Send(way, bufs, udp.Data)
	return ok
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
	if !way.IsTLS() || client.RemoteAddr(way) != at || client.RemoteAddr(via.TLS(netip.MustParseAddrPort("192.0.2.1:1"))).IsValid() {
		t.Fatalf("way %v leads to %v", way, client.RemoteAddr(way))
	}
	long := string(bytes.Repeat([]byte("long"), MaxDatagram/4))
	if !client.send(way, [][]byte{[]byte("one"), {}, []byte(long), make([]byte, MaxDatagram+1)}) {
		t.Fatal("no way")
	}
	testwait.True(t, "datagrams", func() bool { return len(server.received()) == 3 })
	got := server.received()
	if got[0].text != "one" || got[1].text != "" || got[2].text != long {
		t.Errorf("got %.99v", got)
	}
	back := got[0].from
	if !server.send(via.Named(back), [][]byte{[]byte("answer")}) {
		t.Fatal("no way back")
	}
	testwait.True(t, "answer", func() bool { return len(client.received()) == 1 })
	if got := client.received()[0]; got != (received{"answer", way.Name()}) {
		t.Errorf("got %+v", got)
	}
	client.Close()
	testwait.True(t, "end of the way back", func() bool { return !server.send(via.Named(back), [][]byte{[]byte("late")}) })
	if client.send(way, nil) {
		t.Error("a way after Close")
	}
}

func TestConnectionIsMadeAnew(t *testing.T) {
	server, client := newEnd(t, nil), newEnd(t, nil)
	at, end := server.listen(t, "127.0.0.1:0")
	way := client.To(at)
	client.send(way, [][]byte{[]byte("before")})
	testwait.True(t, "first", func() bool { return len(server.received()) == 1 })
	end()
	server.Close()
	again := newEnd(t, nil)
	again.listen(t, at.String())
	testwait.True(t, "first after the restart", func() bool {
		client.send(way, [][]byte{[]byte("after")})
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
	if server.send(local, [][]byte{[]byte("x")}) || len(server.received()) != 0 {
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
	for range maxPerNetwork + 4 {
		c, err := new(net.Dialer).DialContext(t.Context(), "tcp", at.String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		open = append(open, c)
	}
	for i, c := range open[maxPerNetwork:] {
		_ = c.SetReadDeadline(time.Now().Add(testwait.Deadline))
		if _, err := c.Read(make([]byte, 1)); err == nil || isTimeout(err) {
			t.Errorf("connection %d above the limit is open: %v", i, err)
		}
	}
	server.Pool.mu.Lock()
	if got := server.Pool.anonymousTotal; got != maxPerNetwork { // so greetTime has not closed the others
		t.Errorf("%d connections are open, want %d", got, maxPerNetwork)
	}
	server.Pool.mu.Unlock()
	if got := server.Refused(); got != 4 {
		t.Errorf("%d refusals are counted, want 4", got)
	}
	for _, c := range open {
		_ = c.Close()
	}
	testwait.True(t, "room again", func() bool {
		server.Pool.mu.Lock()
		defer server.Pool.mu.Unlock()
		return server.Pool.anonymousTotal == 0 && len(server.anonymous) == 0
	})
}

func TestMembersAreLimitedByIdentity(t *testing.T) {
	server := newEnd(t, nil)
	at, _ := server.listen(t, "127.0.0.1:0")
	connect := func(member byte) via.Path {
		client, before := newEnd(t, nil), len(server.received())
		client.send(client.To(at), [][]byte{{member}})
		testwait.True(t, "a connection", func() bool { return len(server.received()) > before })
		back := via.Named(server.received()[before].from)
		server.Identify(back, trust.GatewayID{member})
		return back
	}
	var ways []via.Path
	for member := range byte(maxPerNetwork + 4) {
		ways = append(ways, connect(1+member))
	}
	for range maxPerMember {
		connect(1)
	}
	server.Expel(trust.GatewayID{2})
	testwait.True(t, "the end of the oldest connection and of the expelled member's", func() bool {
		return !server.send(ways[0], nil) && !server.send(ways[1], nil)
	})
	if !server.send(ways[2], nil) || server.Refused() != 1 {
		t.Errorf("another member is cut off, or %d refusals are counted", server.Refused())
	}
}

func isTimeout(err error) bool {
	e, ok := err.(net.Error) // as the socket returns it
	return ok && e.Timeout()
}

func TestFullQueueDropsByClass(t *testing.T) {
	c := newTunnel(New(Config{}), via.Path{}, netip.AddrPort{})
	for i := range controlQueue + 1 {
		c.push(fmt.Append(nil, i), udp.Control)
	}
	for i := range dataQueue + 1 {
		if got := c.push(nil, udp.Queued); got != (i < 2*initialBatch) {
			t.Errorf("packet %d of the device is taken: %v", i, got)
		}
	}
	if probe := string(*<-c.control); probe != "1" || c.pool.Dropped() != 1 {
		t.Errorf("the oldest probe is %q; %d dropped", probe, c.pool.Dropped())
	}
}

func TestPacketsStayInOrderAndOnlyControlOvertakes(t *testing.T) {
	for _, class := range []udp.Class{udp.Data, udp.Queued} {
		server, client := newEnd(t, nil), newEnd(t, nil)
		l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		way, want := client.To(netip.MustParseAddrPort(l.Addr().String())), []string{"probe"}
		var rest [][]byte
		for i := range 4 * dataQueue {
			rest = append(rest, fmt.Append(make([]byte, i%2*1200), i))
			want = append(want, string(rest[i]))
		}
		taken, _ := client.Send(way, rest, class) // they wait for the handshake
		client.Send(way, [][]byte{[]byte("probe")}, udp.Control)
		go func() { _ = server.Serve(t.Context(), l) }() // ends with the test
		for rest = rest[taken:]; len(rest) > 0; rest = rest[taken:] {
			client.Wait(way)
			taken, _ = client.Send(way, rest, class)
		}
		testwait.True(t, "all datagrams", func() bool { return len(server.received()) == len(want) })
		for i, got := range server.received() {
			if got.text != want[i] {
				t.Fatalf("class %d: datagram %d is out of order", class, i)
			}
		}
	}
}

// line is a writer with a rate of a byte each so long.
type line time.Duration

func (l line) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(l) * time.Duration(len(b)))
	return len(b), nil
}

func TestBacklogFollowsTheRateOfTheConnection(t *testing.T) {
	for perByte, want := range map[line]int{0: dataQueue, line(time.Microsecond): 4, line(10 * time.Microsecond): 2} {
		synctest.Test(t, func(t *testing.T) {
			c := newTunnel(New(Config{}), via.Path{}, netip.AddrPort{})
			ctx, stop := context.WithCancel(t.Context())
			var unsent atomic.Int64
			var writer sync.WaitGroup
			writer.Go(func() { c.write(ctx, perByte, func(bytes int) { unsent.Store(int64(bytes)) }) })
			for range 1000 {
				for range dataQueue {
					c.push(make([]byte, 1400), udp.Queued)
				}
				time.Sleep(time.Millisecond)
			}
			synctest.Wait()
			if got := 2 * int(c.batch.Load()); got > want || len(c.queued) > want || perByte == 0 && got != want || int(unsent.Load()) > want*fullPacket {
				t.Errorf("%v a byte: room for %d packets, and %d bytes unsent; want %d packets", time.Duration(perByte), got, unsent.Load(), want)
			}
			stop()
			writer.Wait()
		})
	}
}

// countingConn counts the writes of a connection.
type countingConn struct {
	net.Conn
	writes int
}

func (c *countingConn) Write(b []byte) (int, error) {
	c.writes++
	return c.Conn.Write(b)
}

func TestBatchOfSeveralRecordsIsOneWrite(t *testing.T) {
	server := newEnd(t, nil)
	at, _ := server.listen(t, "127.0.0.1:0")
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", at.String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	counted := &countingConn{Conn: conn}
	tcp := newTransport(counted)
	client := tls.Client(tcp, clientConfig())
	if err := client.HandshakeContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	counted.writes = 0
	batch := bytes.Repeat(appendFrame(nil, make([]byte, 1452)), maxBatch)
	if _, err := (batchWriter{client, tcp}).Write(batch); err != nil || counted.writes != 1 {
		t.Fatalf("%d writes, %v; want 1", counted.writes, err)
	}
	testwait.True(t, "all datagrams", func() bool { return len(server.received()) == maxBatch })
}

func TestOnlyABacklogOnAFastConnectionMakesLargeBatches(t *testing.T) {
	if got := nextBatch(initialBatch, 1, 0); got != initialBatch {
		t.Errorf("after a single datagram: %d, want %d", got, initialBatch)
	}
	if got := nextBatch(initialBatch+1, initialBatch+1, 2*largeWrite); got != initialBatch {
		t.Errorf("after a write that has waited: %d, want %d", got, initialBatch)
	}
}
