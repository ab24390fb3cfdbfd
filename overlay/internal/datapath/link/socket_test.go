package link

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// oddBind is a bind that opens, reads and sends as the test says.
type oddBind struct {
	opens  func(asked uint16) (families int, actual uint16, err error)
	failed chan error // what the next read returns; may be nil

	mu     sync.Mutex // guards the fields below
	closed chan struct{}
	marks  []uint32

	sent  []conn.Endpoint
	fails error // of every send
}

func (b *oddBind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	families, actual, err := b.opens(port)
	if err != nil {
		return nil, 0, err
	}
	closed := make(chan struct{})
	b.closed = closed
	read := func([][]byte, []int, []conn.Endpoint) (int, error) {
		select {
		case <-closed:
			return 0, net.ErrClosed
		case err := <-b.failed:
			return 0, err
		}
	}
	var fns []conn.ReceiveFunc
	for range families {
		fns = append(fns, read)
	}
	return fns, actual, nil
}

func (b *oddBind) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed != nil {
		close(b.closed)
		b.closed = nil
	}
	return nil
}

func (b *oddBind) SetMark(mark uint32) error {
	b.marks = append(b.marks, mark)
	return nil
}

func (b *oddBind) Send(_ [][]byte, to conn.Endpoint) error {
	b.sent = append(b.sent, to)
	return b.fails
}

func (*oddBind) ParseEndpoint(string) (conn.Endpoint, error) { return nil, errors.New("unused") }
func (*oddBind) BatchSize() int                              { return 1 }
func (b *oddBind) new() conn.Bind                            { return b }
func withBoth(asked uint16) (int, uint16, error)             { return 2, asked, nil }

func TestPortInUseIsNamed(t *testing.T) {
	for _, network := range []string{"udp4", "udp6"} {
		taken, err := net.ListenPacket(network, ":0")
		if err != nil {
			t.Fatal(err)
		}
		defer taken.Close()
		port := netAddrPort(taken.LocalAddr()).Port()
		p, err := Open(t.Context(), Config{Mesh: testMesh, Port: port})
		if err == nil {
			p.Close()
		}
		if !errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(fmt.Sprint(err), fmt.Sprintf("udp port %d", port)) {
			t.Errorf("%s port %d in use: %v", network, port, err)
		}
	}
}

func TestRenewWaitsForItsPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		taken := 0
		b := &oddBind{opens: func(port uint16) (int, uint16, error) {
			if taken--; taken > 0 {
				return 0, 0, syscall.EADDRINUSE
			}
			return 2, port, nil
		}}
		s, err := openReal(4711, b.new)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.setMark(7); err != nil {
			t.Fatal(err)
		}
		taken = 20
		start := time.Now()
		if err := s.renew(); err != nil || time.Since(start) == 0 {
			t.Errorf("port taken for a second: %v after %v", err, time.Since(start))
		}
		if len(b.marks) != 2 || b.marks[1] != 7 {
			t.Errorf("marks %v, want 7 set again", b.marks)
		}
		taken = 1000
		if err := s.renew(); !errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(err.Error(), "4711") {
			t.Errorf("port taken for good: %v", err)
		}
		if _, _, err := s.receiver(0); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("receiver after that: %v", err)
		}
	})
}

// newOddPort makes a Port over b.
func newOddPort(t *testing.T, b *oddBind) *Port {
	t.Helper()
	p, err := Open(t.Context(), Config{Mesh: testMesh, ListenPacket: newMemNet().listen("192.0.2.1"), Port: 4711})
	if err != nil {
		t.Fatal(err)
	}
	if err := p.sock.close(); err != nil {
		t.Fatal(err)
	}
	if p.sock, err = openReal(4711, b.new); err != nil {
		t.Fatal(err)
	}
	p.lanes = []*lane{newLane(), newLane()}
	return p
}

func TestRunEndsWhenThePortIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost := false
		b := &oddBind{opens: func(port uint16) (int, uint16, error) {
			if lost {
				return 0, 0, syscall.EADDRINUSE
			}
			return 2, port, nil
		}}
		p := newOddPort(t, b)
		defer p.Close()
		ended := make(chan error, 1)
		go func() { ended <- p.Run(t.Context()) }() // ends with the error
		synctest.Wait()
		if _, _, err := p.Bind().Open(0); err != nil {
			t.Fatal(err)
		}
		lost = true
		if err := p.Bind().Close(); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("close: %v", err)
		}
		if err := <-ended; !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("run: %v, want the port in use", err)
		}
	})
}

// Whoever reads goes on after errors of every number and kind.
func TestReadingOutlivesErrors(t *testing.T) {
	for _, device := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			b := &oddBind{opens: withBoth, failed: make(chan error)}
			p := newOddPort(t, b)
			ended := make(chan error, 1)
			if device {
				fns, _, err := p.Bind().Open(0)
				if err != nil {
					t.Fatal(err)
				}
				go func() { // ends with the Port
					_, err := fns[0](make([][]byte, 1), make([]int, 1), make([]conn.Endpoint, 1))
					ended <- err
				}()
			} else {
				go func() { ended <- p.Run(t.Context()) }() // ends with the Port
			}
			start := time.Now()
			const errs = 100
			for i := range errs {
				select {
				case b.failed <- []error{syscall.ENOBUFS, syscall.ECONNABORTED, errors.New("odd")}[i%3]:
				case err := <-ended:
					t.Fatalf("device %t: reading ended after %d errors: %v", device, i, err)
				}
				if i == 1 && time.Since(start) > 0 {
					t.Errorf("device %t: %v after one error", device, time.Since(start))
				}
			}
			synctest.Wait()
			if got := p.Counters().ReceiveErrors; got != errs {
				t.Errorf("device %t: %d errors counted, want %d", device, got, errs)
			}
			if took := time.Since(start); took < 10*time.Second {
				t.Errorf("device %t: %d errors in %v: reading does not pause", device, errs, took)
			}
			if err := p.Close(); err != nil {
				t.Error(err)
			}
			if err := <-ended; err != nil && !errors.Is(err, net.ErrClosed) {
				t.Errorf("device %t: %v", device, err)
			}
		})
	}
}

func TestOpenClosesWhatHasNoPort(t *testing.T) {
	n := newMemNet()
	_, err := Open(t.Context(), Config{Mesh: testMesh, ListenPacket: n.listen("192.0.2.1")})
	if err == nil || len(n.conns) != 0 {
		t.Errorf("port 0 of a packet connection: error %v, %d left open", err, len(n.conns))
	}
	refused := errors.New("refused")
	_, err = Open(t.Context(), Config{Mesh: testMesh, ListenPacket: func(context.Context, uint16) (net.PacketConn, error) { return nil, refused }})
	if !errors.Is(err, refused) {
		t.Errorf("error %v, want %v", err, refused)
	}
}

func TestEndpointsAreVirtual(t *testing.T) {
	n := newMemNet()
	a, b := newGateway(t, n, 1), newGateway(t, n, 2)
	for _, text := range []string{"192.0.2.2:51820", "peer:", "peer:xyz", "peer:" + strings.ToUpper(a.EndpointText(b.own.ID)[5:])[:31] + "G", ""} {
		if e, err := a.Bind().ParseEndpoint(text); err == nil {
			t.Errorf("endpoint %q is taken as %v", text, e)
		}
	}
	e := a.bind.endpointOf(t, b.own.ID)
	if e != a.bind.endpointOf(t, b.own.ID) {
		t.Error("two endpoints for one peer")
	}
	packet := []byte{4, 0, 0, 0, 1, 2, 3}
	if err := a.Bind().Send([][]byte{packet, packet}, e); err != nil {
		t.Errorf("send without path: %v", err)
	}
	if got := a.Counters().NoPath; got != 2 || len(n.sentBy(a.addr)) != 0 {
		t.Errorf("%d counted without path, %d sent; want 2 and 0", got, len(n.sentBy(a.addr)))
	}
	if _, err := netip.ParseAddrPort(e.DstToString()); err != nil {
		t.Errorf("without path: %v", err)
	}
	a.SetPath(b.own.ID, via.Named(netip.MustParseAddrPort("[::ffff:192.0.2.2]:51820")))
	if e.DstToString() != "192.0.2.2:51820" || e.DstIP() != netip.MustParseAddr("192.0.2.2") || len(e.DstToBytes()) == 0 {
		t.Errorf("path %s %v", e.DstToString(), e.DstIP())
	}
	e.ClearSrc()
	if err := a.Bind().Send([][]byte{packet}, e); err != nil {
		t.Error(err)
	}
	if err := a.Bind().Send([][]byte{packet}, a.sock.endpoint(b.addr)); err != nil { // as for cookies
		t.Error(err)
	}
	sent := n.sentBy(a.addr)
	if len(sent) != 2 || sent[0].to != b.addr || sent[1].to != b.addr {
		t.Errorf("sent %+v, want two packets to %v", sent, b.addr)
	}
	a.SetPath(b.own.ID, via.Named(netip.AddrPort{}))
	if err := a.Bind().Send([][]byte{packet}, e); err != nil || len(n.sentBy(a.addr)) != 2 {
		t.Errorf("sent after the path was taken away; error %v", err)
	}
}
