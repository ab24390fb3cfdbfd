package netstack

import (
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
)

// downloads are connections from a server to a client, each of whose stacks has a memory limit.
type downloads struct {
	t              *testing.T
	client, server *Stack
	listener       net.Listener
	written        atomic.Int64
}

func newDownloads(t *testing.T, rtt time.Duration, limit int) *downloads {
	a, b := wan{rtt: rtt, rate: 1e9}.connect(t, netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"))
	d := &downloads{t: t, client: a.(*tcpConn).stack, server: b.(*tcpConn).stack}
	d.client.SetMemoryLimit(limit)
	d.server.SetMemoryLimit(limit)
	var err error
	if d.listener, err = d.server.Listen("tcp", "10.0.0.2:81"); err != nil {
		t.Fatal(err)
	}
	return d
}

// start begins a download of size bytes, and reads its first bytes.
func (d *downloads) start(size, first int64) (client, server net.Conn) {
	client, err := d.client.DialContext(d.t.Context(), "tcp", d.listener.Addr().String())
	if err == nil {
		server, err = d.listener.Accept()
	}
	if err != nil {
		d.t.Fatal(err)
	}
	go func() {
		for block := make([]byte, 16<<10); size > 0; size -= int64(len(block)) {
			n, err := server.Write(block)
			if d.written.Add(int64(n)); err != nil {
				return
			}
		}
	}()
	d.read(client, first)
	return client, server
}

func (d *downloads) read(c net.Conn, n int64) {
	_ = c.SetReadDeadline(time.Now().Add(time.Minute))
	if _, err := io.CopyN(io.Discard, c, n); err != nil {
		d.t.Fatal(err)
	}
	d.written.Add(-n)
}

func checkNoDrops(t *testing.T, c net.Conn) {
	if n := c.(*tcpConn).ep.Stats().(*tcp.Stats).ReceiveErrors.SegmentQueueDropped.Value(); n > 0 {
		t.Errorf("%d segments did not fit into the receive buffer", n)
	}
}

func TestOverloadShrinksTheReceiveWindowWithoutDropsUntilItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, overloads := newDownloads(t, 50*time.Millisecond, 0), new(atomic.Uint64)
		d.client.SetOverloads(overloads)
		client, server := d.start(1<<40, 16<<20)
		size := client.(*tcpConn).ep.SocketOptions().GetReceiveBufferSize
		before := size()
		for range 8 {
			overloads.Add(1)
			d.read(client, 1<<10)
		}
		if ceiling := client.(*tcpConn).ceiling; ceiling < before*3/4 {
			t.Errorf("overloads within one window have lowered the ceiling from %d to %d bytes", before, ceiling)
		}
		for range 96 {
			overloads.Add(1)
			d.read(client, 512<<10)
		}
		during := size()
		d.read(client, 24<<20)
		if after := size(); before < 4*bulkBuffer || during > bulkBuffer*5/4 || after < 3*bulkBuffer {
			t.Errorf("the receive buffer has %d bytes before, %d during and %d after an overload", before, during, after)
		}
		checkNoDrops(t, client)
		_, _ = client.Close(), server.Close()
	})
}

func TestStalledDownloadsStayWithinTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n, limit = 20, 4 << 20
		d := newDownloads(t, 10*time.Millisecond, limit)
		var conns []net.Conn
		for range n {
			client, server := d.start(1<<40, 100<<10)
			conns = append(conns, client, server)
		}
		time.Sleep(20 * time.Minute)
		if got, most := d.written.Load(), int64(limit+limit/2+n*(minSendBuffer+minReceiveBuffer/2)); got > most {
			t.Errorf("both stacks hold %d bytes, want at most %d", got, most)
		}
		for i := 0; i < len(conns); i += 2 {
			d.read(conns[i], 512<<10)
			checkNoDrops(t, conns[i])
		}
		for _, c := range conns {
			_ = c.Close()
		}
		time.Sleep(2 * time.Minute)
		if client, server := d.client.memory.used.Load(), d.server.memory.used.Load(); client != 0 || server != 0 {
			t.Errorf("after Close, %d and %d bytes are charged", client, server)
		}
	})
}

func TestIdleConnectionsLeaveTheMemoryToOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rtt, rounds = 200 * time.Millisecond, 5
		d := newDownloads(t, rtt, 4<<20)
		for range 12 {
			d.start(512<<10, 512<<10)
		}
		client, _ := d.start(1<<40, 0)
		bytesWithin(client, 4*idleCheckPause)
		if window := bytesWithin(client, rounds*rtt) / rounds; window < 512<<10 {
			t.Errorf("%d bytes in a round trip, want more than 512 KiB", window)
		}
	})
}

func TestBusyConnectionsShareTheMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rtt = 20 * time.Millisecond
		d := newDownloads(t, rtt, 2<<20)
		got := make(chan int64)
		for range 3 {
			client, _ := d.start(1<<40, 0)
			go func() {
				bytesWithin(client, 40*rtt)
				checkNoDrops(t, client)
				got <- bytesWithin(client, 10*rtt) / 10
				bytesWithin(client, 20*rtt)
			}()
			time.Sleep(8 * rtt)
		}
		for range 3 {
			if window := <-got; window < 200<<10 || window > 450<<10 {
				t.Errorf("%d bytes in a round trip, want about 320 KiB", window)
			}
		}
	})
}
