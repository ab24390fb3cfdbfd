package udp

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// arrival is a datagram that a port received.
type arrival struct {
	b    string
	from conn.Endpoint
}

// port is an open Bind whose receive functions run.
type port struct {
	*Bind
	number uint16
	got    chan arrival
}

func newPort(t testing.TB, b *Bind) *port {
	t.Helper()
	fns, number, err := b.Open(0)
	if err != nil {
		t.Fatal(err)
	}
	p := &port{Bind: b, number: number, got: make(chan arrival, 1024)}
	var readers sync.WaitGroup
	for _, fn := range fns {
		readers.Go(func() { // ends with the Bind
			bufs, sizes, eps := memory(b.BatchSize(), 1<<16)
			for {
				n, err := fn(bufs, sizes, eps)
				if err != nil {
					if !errors.Is(err, net.ErrClosed) {
						t.Error(err)
					}
					return
				}
				for i := range n {
					p.got <- arrival{string(bufs[i][:sizes[i]]), eps[i]}
				}
			}
		})
	}
	t.Cleanup(func() {
		if err := b.Close(); err != nil {
			t.Error(err)
		}
		readers.Wait()
	})
	return p
}

func memory(n, size int) (bufs [][]byte, sizes []int, eps []conn.Endpoint) {
	for range n {
		bufs = append(bufs, make([]byte, size))
	}
	return bufs, make([]int, n), make([]conn.Endpoint, n)
}

func (p *port) at(host string) *Endpoint {
	return EndpointOf(netip.AddrPortFrom(netip.MustParseAddr(host), p.number))
}

// next is the datagram that arrives next.
func (p *port) next(t testing.TB) arrival {
	t.Helper()
	select {
	case a := <-p.got:
		return a
	case <-time.After(testwait.Deadline):
		t.Fatal("nothing arrives")
		return arrival{}
	}
}

// Both families in turns, from one goroutine and from many: each datagram arrives.
func TestFamiliesTakeTurns(t *testing.T) {
	a, b := newPort(t, New()), newPort(t, New())
	for i := range 500 {
		for _, host := range []string{"127.0.0.1", "::1"} {
			want := fmt.Sprint(host, i)
			if err := a.Send([][]byte{[]byte(want)}, b.at(host)); err != nil {
				t.Fatal(err)
			}
			if got := b.next(t); got.b != want {
				t.Fatalf("received %q, want %q", got.b, want)
			}
		}
	}
	const senders, each = 8, 50
	for s := range senders {
		go func() { // ends by itself
			for i := range each {
				host := []string{"127.0.0.1", "::1"}[(s+i)%2]
				if err := a.Send([][]byte{fmt.Append(nil, s, i)}, b.at(host)); err != nil {
					t.Error(err)
				}
			}
		}()
	}
	seen := make(map[string]bool)
	for range senders * each {
		seen[b.next(t).b] = true
	}
	if len(seen) != senders*each {
		t.Errorf("%d different datagrams, want %d", len(seen), senders*each)
	}
}

// Batches of every shape arrive whole and in order, whatever the kernel cuts and
// puts together on the way.
func TestBatchesArriveWhole(t *testing.T) {
	sizes := map[string][]int{
		"one":               {100},
		"empty":             {0},
		"empty among":       {10, 0, 10, 0},
		"equal":             repeat(1200, 128),
		"short last":        append(repeat(1200, 10), 7),
		"short in between":  {100, 100, 7, 100, 100, 100, 3, 100},
		"growing":           {1, 2, 3, 4, 5},
		"shrinking":         {5, 4, 3, 2, 1},
		"one byte":          repeat(1, 128),
		"just above 64 KiB": repeat(1400, 47),
		"more than a batch": repeat(50, 300),
		"big":               {60000, 60000},
	}
	for _, host := range []string{"127.0.0.1", "::1"} {
		for _, offload := range []bool{true, false} {
			a, b := newPort(t, New()), newPort(t, New())
			setOffload(a.Bind, offload)
			for name, sizes := range sizes {
				var bufs [][]byte
				for i, size := range sizes {
					bufs = append(bufs, bytes.Repeat([]byte{byte(i)}, size))
				}
				if err := a.Send(bufs, b.at(host)); err != nil {
					t.Fatalf("%s to %s: %v", name, host, err)
				}
				for i, want := range bufs {
					got := b.next(t)
					if got.b != string(want) {
						t.Fatalf("%s to %s, offload %t: datagram %d has %d bytes, want %d of %#x",
							name, host, offload, i, len(got.b), len(want), byte(i))
					}
					if from := got.from.(*Endpoint).AddrPort(); from != a.at(host).AddrPort() {
						t.Fatalf("%s: from %v, want %v", name, from, a.at(host).AddrPort())
					}
				}
			}
		}
	}
}

func repeat(size, n int) (out []int) {
	for range n {
		out = append(out, size)
	}
	return out
}

// What is read and does not fit into the caller's memory comes with the next call.
func TestSmallBatchesLoseNothing(t *testing.T) {
	a, b := newPort(t, New()), New()
	fns, number, err := b.Open(0)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	var sent [][]byte
	for i := range 100 {
		sent = append(sent, bytes.Repeat([]byte{byte(i)}, 20))
	}
	to := EndpointOf(netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), number))
	if err := a.Send(sent, to); err != nil {
		t.Fatal(err)
	}
	bufs, sizes, eps := memory(3, 20)
	for i := 0; i < len(sent); {
		n, err := fns[0](bufs, sizes, eps)
		if err != nil {
			t.Fatal(err)
		}
		for j := range n {
			if !bytes.Equal(bufs[j][:sizes[j]], sent[i]) {
				t.Fatalf("datagram %d: %x", i, bufs[j][:sizes[j]])
			}
			i++
		}
	}
}

// A datagram longer than the memory for it is cut off, as by recvfrom.
func TestLongDatagramsAreCutOff(t *testing.T) {
	a, b := newPort(t, New()), New()
	fns, number, err := b.Open(0)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	to := EndpointOf(netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), number))
	if err := a.Send([][]byte{make([]byte, 100), make([]byte, 7)}, to); err != nil {
		t.Fatal(err)
	}
	var got []int
	for len(got) < 2 {
		bufs, sizes, eps := memory(2, 20)
		n, err := fns[0](bufs, sizes, eps)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, sizes[:n]...)
	}
	if got[0] != 20 || got[1] != 7 {
		t.Errorf("lengths %v, want 20 and 7", got)
	}
}

func TestPortIsTheSameInBothFamilies(t *testing.T) {
	p := newPort(t, New())
	other := New()
	if _, _, err := other.Open(p.number); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("the same port again: %v", err)
	}
	if err := other.Close(); err != nil {
		t.Errorf("close after that: %v", err)
	}
	if _, _, err := p.Open(0); !errors.Is(err, conn.ErrBindAlreadyOpen) {
		t.Errorf("open twice: %v", err)
	}
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	if err := p.Send([][]byte{{1}}, p.at("127.0.0.1")); !errors.Is(err, net.ErrClosed) {
		t.Errorf("send after close: %v", err)
	}
	if _, number, err := p.Open(p.number); err != nil || number != p.number {
		t.Errorf("open again: port %d, error %v", number, err)
	}
}

// A port that is free over IPv4 and taken over IPv6 is not the one that Open
// chooses, and is refused if it is asked for.
func TestPortTakenInOneFamily(t *testing.T) {
	taken, err := net.ListenUDP("udp6", &net.UDPAddr{})
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	number := uint16(taken.LocalAddr().(*net.UDPAddr).Port)
	b, first := New(), true
	b.listen = func(network string, local netip.AddrPort) (*net.UDPConn, error) {
		if network == "udp4" && local.Port() == 0 && first {
			first, local = false, netip.AddrPortFrom(local.Addr(), number)
		}
		return listen(network, local)
	}
	if _, got, err := b.Open(0); err != nil || got == number {
		t.Errorf("port %d, error %v", got, err)
	}
	if err := b.Close(); err != nil {
		t.Error(err)
	}
	if _, _, err := b.Open(number); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("port %d: %v", number, err)
	}
	free, err := net.ListenUDP("udp4", &net.UDPAddr{Port: int(number)})
	if err != nil {
		t.Fatalf("the half that was opened is left open: %v", err)
	}
	_ = free.Close()
}

func TestHostWithOneFamily(t *testing.T) {
	for missing, host := range map[string]string{"udp4": "::1", "udp6": "127.0.0.1"} {
		b := New()
		b.listen = func(network string, local netip.AddrPort) (*net.UDPConn, error) {
			if network == missing {
				return nil, &net.OpError{Op: "listen", Err: syscall.EAFNOSUPPORT}
			}
			return listen(network, local)
		}
		p := newPort(t, b)
		if p.number == 0 {
			t.Errorf("without %s: the port is not known", missing)
		}
		if err := p.Send([][]byte{[]byte("self")}, p.at(host)); err != nil || p.next(t).b != "self" {
			t.Errorf("without %s: %v", missing, err)
		}
		other := map[string]string{"udp4": "127.0.0.1", "udp6": "::1"}[missing]
		if err := p.Send([][]byte{{1}}, p.at(other)); !errors.Is(err, syscall.EAFNOSUPPORT) {
			t.Errorf("without %s: sent to %s: %v", missing, other, err)
		}
		// The kernel refuses any mark to an ordinary user.
		if err := p.SetMark(0); err != nil && (os.Geteuid() == 0 || !errors.Is(err, syscall.EPERM)) {
			t.Error(err)
		}
	}
	b := New()
	b.listen = func(string, netip.AddrPort) (*net.UDPConn, error) { return nil, syscall.EAFNOSUPPORT }
	if _, _, err := b.Open(0); !errors.Is(err, syscall.EAFNOSUPPORT) {
		t.Errorf("no family: %v", err)
	}
}

func TestEndpoints(t *testing.T) {
	var b Bind
	e, err := b.ParseEndpoint("[::ffff:192.0.2.1]:7")
	if err != nil || e.DstToString() != "192.0.2.1:7" || e.DstIP() != netip.MustParseAddr("192.0.2.1") || len(e.DstToBytes()) != 6 {
		t.Errorf("endpoint %v, error %v", e, err)
	}
	if e.ClearSrc(); e.SrcToString() != "" || e.SrcIP().IsValid() {
		t.Errorf("source %v", e.SrcIP())
	}
	for _, bad := range []string{"", "192.0.2.1", "host:7", "192.0.2.1:70000"} {
		if e, err := b.ParseEndpoint(bad); err == nil {
			t.Errorf("%q is taken as %v", bad, e)
		}
	}
	if err := New().Send([][]byte{{1}}, &conn.StdNetEndpoint{}); !errors.Is(err, conn.ErrWrongEndpointType) {
		t.Errorf("another endpoint: %v", err)
	}
}
