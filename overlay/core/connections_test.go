package core_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// mustReach waits until the gateways of the sites a and b reach each other.
func mustReach(t testing.TB, a, b *core.Mesh) {
	t.Helper()
	ctx := testwait.Context(t)
	if err := errors.Join(a.WaitReachable(ctx, "b"), b.WaitReachable(ctx, "a")); err != nil {
		t.Fatal(err)
	}
}

// programs are two gateways with DeviceNetstack in virtual time, at the sites a and b.
type programs struct {
	t       *testing.T
	network *overlaytest.Network
	a, b    *core.Mesh
	storeB  core.Store
}

// withNetwork runs a test in a bubble. No gateway runs yet.
func withNetwork(t *testing.T, test func(*testing.T, *programs)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(10 * time.Second) }) // virtual; see world.stop
		test(t, &programs{t: t, network: overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 10 * time.Millisecond}})})
	})
}

// withPrograms runs a test in a bubble, with both gateways. a and b are the grants.
func withPrograms(t *testing.T, a, b []string, test func(*testing.T, *programs)) {
	withNetwork(t, func(t *testing.T, p *programs) {
		p.a = p.open(0, mustInit(t, "a", a...))
		p.storeB = p.join(p.a, 1, "b", b...)
		p.b = p.open(1, p.storeB)
		mustReach(t, p.a, p.b)
		test(t, p)
	})
}

func (p *programs) config(i int, store core.Store) core.Config {
	host := p.network.Host(underlay(i))
	return core.Config{Store: store, Port: core.DefaultPort, ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs}
}

func (p *programs) join(issuer *core.Mesh, i int, site string, prefixes ...string) core.Store {
	store := new(core.MemStore)
	ticket, err := issuer.Ticket(core.TicketRequest{Site: site, Prefixes: mustPrefixes(p.t, prefixes...)})
	if err == nil {
		_, err = core.Join(p.t.Context(), store, ticket, core.JoinOptions{ListenPacket: p.network.Host(underlay(i)).ListenPacket})
	}
	if err != nil {
		p.t.Fatal(err)
	}
	return store
}

func (p *programs) open(i int, store core.Store) *core.Mesh {
	m, err := core.Open(p.t.Context(), p.config(i, store))
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { _ = m.Close() }) // the tests look at the error where it matters
	return m
}

// connect returns both ends of a connection from b to a.
func (p *programs) connect() (client, server net.Conn) {
	p.t.Helper()
	l, err := p.a.Listen("tcp", ":0")
	if err != nil {
		p.t.Fatal(err)
	}
	defer l.Close()
	if client, err = p.b.DialContext(p.t.Context(), "tcp", l.Addr().String()); err != nil {
		p.t.Fatal(err)
	}
	if server, err = l.Accept(); err != nil {
		p.t.Fatal(err)
	}
	return client, server
}

// cut loses all packets between the two.
func (p *programs) cut() {
	p.network.Partition([]netip.Addr{underlay(0)}, []netip.Addr{underlay(1)})
}

// readWithin returns the error of a read that may take that much virtual time.
func readWithin(c net.Conn, d time.Duration) error {
	_ = c.SetReadDeadline(time.Now().Add(d))
	_, err := c.Read(make([]byte, 1))
	return err
}

func TestProgramServesAnAddressThatItAnnounces(t *testing.T) {
	t.Parallel()
	withPrograms(t, []string{"10.20.0.7/32", "fd20::7/128", "10.21.0.0/24", "fd21::/64"}, []string{"10.22.0.0/16"}, func(t *testing.T, p *programs) {
		if _, err := p.a.Listen("tcp", ":81"); err != nil {
			t.Fatal(err)
		}
		for _, host := range []string{"10.20.0.7", "fd20::7", "10.21.0.1", "10.21.0.200", "fd21::200"} {
			if _, err := p.a.Listen("tcp", net.JoinHostPort(host, "80")); err != nil {
				t.Error(err)
			}
			for _, from := range []*core.Mesh{p.a, p.b} {
				for port, want := range map[string]error{"80": nil, "81": nil, "82": syscall.ECONNREFUSED} {
					if _, err := from.DialContext(t.Context(), "tcp", net.JoinHostPort(host, port)); !errors.Is(err, want) {
						t.Errorf("%s port %s: got %v, want %v", host, port, err, want)
					}
				}
			}
		}
		for address, want := range map[string]error{"10.21.0.9:80": syscall.EHOSTUNREACH, "[fd21::9]:80": syscall.ENETUNREACH} {
			if _, err := p.b.DialContext(t.Context(), "tcp", address); !errors.Is(err, want) {
				t.Errorf("unused address: got %v, want %v", err, want)
			}
		}
		if _, err := p.a.Listen("tcp", "10.22.0.1:80"); !errors.Is(err, syscall.EADDRNOTAVAIL) {
			t.Errorf("address of a peer: got %v", err)
		}
	})
}

func TestIPv4FollowsTheAnnouncedPrefixes(t *testing.T) {
	t.Parallel()
	withPrograms(t, []string{"10.1.0.1/32"}, []string{"10.2.0.0/24"}, func(t *testing.T, p *programs) {
		if _, err := p.a.Listen("tcp", ":80"); err != nil {
			t.Fatal(err)
		}
		conn, err := p.b.DialContext(t.Context(), "tcp", "10.1.0.1:80")
		if err != nil || !strings.HasPrefix(conn.LocalAddr().String(), "10.2.0.1:") {
			t.Fatalf("got %v, %v, want a connection from 10.2.0.1", conn, err)
		}
		if err := p.b.SetRoutes(t.Context(), []core.Route{}); err != nil {
			t.Fatal(err)
		}
		if err := readWithin(conn, time.Second); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("connection from a withdrawn address: got %v", err)
		}
		for _, network := range []string{"tcp", "udp"} {
			_, err := p.b.DialContext(t.Context(), network, "10.1.0.1:80")
			if !errors.Is(err, core.ErrNoIPv4) || !errors.Is(err, syscall.ENETUNREACH) ||
				!strings.Contains(err.Error(), "this gateway has no IPv4 address") {
				t.Errorf("%s: got %v", network, err)
			}
		}
	})
}

func TestAddrOfAWildcardListenerCanBeDialled(t *testing.T) {
	t.Parallel()
	withPrograms(t, []string{"10.1.0.1/32"}, []string{"10.2.0.1/32"}, func(t *testing.T, p *programs) {
		for _, network := range []string{"tcp", "tcp4", "tcp6"} {
			l, err := p.a.Listen(network, ":0")
			if err != nil {
				t.Fatal(err)
			}
			for _, from := range []*core.Mesh{p.a, p.b} {
				if _, err := from.DialContext(t.Context(), network, l.Addr().String()); err != nil {
					t.Error(err)
				}
			}
		}
	})
}

func TestListenTakesTheOwnName(t *testing.T) {
	t.Parallel()
	withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
		for address, own := range map[string]bool{"a:80": true, "GW-A:81": true, "b:82": false} {
			if _, err := p.a.Listen("tcp", address); (err == nil) != own {
				t.Errorf("listen on %s: %v", address, err)
			}
			if _, err := p.b.DialContext(t.Context(), "tcp", address); (err == nil) != own {
				t.Errorf("dial %s: %v", address, err)
			}
		}
	})
}

// No timer of a retry may lie between the first Open and the first answer.
func TestFirstRequestWaitsForNoRetry(t *testing.T) {
	t.Parallel()
	withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
		p.network.SetDefault(overlaytest.Link{Delay: 100 * time.Microsecond})
		mustGreet(t, p.a)
		store := p.join(p.a, 2, "c")
		start := time.Now()
		if _, err := greeting(t.Context(), p.open(2, store), "a:80"); err != nil || time.Since(start) > 100*time.Millisecond {
			t.Errorf("after %v of virtual time: %v", time.Since(start), err)
		}
	})
}

func TestRemoteAddrOutlivesTheConnection(t *testing.T) {
	t.Parallel()
	withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
		client, server := resetByServer(p)
		if _, _ = client.Read(make([]byte, 1)); client.RemoteAddr() == nil || server.RemoteAddr() == nil {
			t.Errorf("RemoteAddr is %v after a reset, and %v after Close", client.RemoteAddr(), server.RemoteAddr())
		}
	})
}

func TestErrorsOfReadAndWriteAreThoseOfPackageNet(t *testing.T) {
	t.Parallel()
	withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
		client, _ := resetByServer(p)
		if _, err := client.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%v: want ECONNRESET", err)
		}
		if _, err := client.Write([]byte("x")); !errors.Is(err, syscall.EPIPE) {
			t.Errorf("%v: want EPIPE", err)
		}
	})
}

// resetByServer returns a connection that the server has closed with unread data.
func resetByServer(p *programs) (client, server net.Conn) {
	client, server = p.connect()
	_, _ = client.Write([]byte("never read"))
	time.Sleep(time.Second) // virtual
	_ = server.Close()
	return client, server
}

func TestCloseDeliversWhatWasWritten(t *testing.T) {
	t.Parallel()
	for name, closeConn := range map[string]bool{"closed connection": true, "open connection": false} {
		t.Run(name, func(t *testing.T) {
			withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
				client, server := p.connect()
				message := make([]byte, 256<<10)
				_, _ = rand.NewChaCha8([32]byte{}).Read(message)
				p.network.SetDefault(overlaytest.Link{Delay: 10 * time.Millisecond, Loss: 0.01})
				_, err := client.Write(message)
				if closeConn {
					err = errors.Join(err, client.Close())
				}
				if err := errors.Join(err, p.b.Close()); err != nil {
					t.Fatal(err)
				}
				_ = server.SetReadDeadline(time.Now().Add(5 * time.Second))
				if got, err := io.ReadAll(server); err != nil || !bytes.Equal(got, message) {
					t.Errorf("%d of %d bytes arrived: %v", len(got), len(message), err)
				}
			})
		})
	}
}

func TestCloseReportsWhatItCouldNotDeliver(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]error{"unacknowledged data": core.ErrUndelivered, "": nil} {
		withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
			client, _ := p.connect()
			p.cut()
			if _, err := io.WriteString(client, name); err != nil {
				t.Fatal(err)
			}
			start := time.Now()
			if err := errors.Join(client.Close(), p.b.Close()); !errors.Is(err, want) || !errors.Is(p.b.Close(), want) {
				t.Errorf("%q: got %v, want %v", name, err, want)
			}
			if took := time.Since(start); took > 7*time.Second || want == nil && took > time.Second {
				t.Errorf("%q: Close took %v of virtual time", name, took)
			}
		})
	}
}

func TestReaderLearnsThatThePeerIsGone(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for name, tc := range map[string]struct {
		end    func(*programs) error
		within time.Duration
		want   error
	}{
		"closed": {func(p *programs) error { return p.b.Close() }, time.Second, io.EOF},
		"crashed and started again": {func(p *programs) error {
			p.cut()
			err := p.b.Close()
			p.network.Heal()
			return errors.Join(err, p.open(1, p.storeB).WaitReachable(p.t.Context(), "a"))
		}, time.Second, syscall.ECONNRESET},
		"removed": {func(p *programs) error {
			p.cut()
			issuer, err := p.a.Issuer()
			if err == nil {
				_, err = issuer.Remove("b")
			}
			return err
		}, time.Second, syscall.ECONNRESET},
		"cut off": {func(p *programs) error { p.cut(); return nil }, 151 * time.Second, syscall.ETIMEDOUT}, // keep-alive
		"alive":   {func(*programs) error { return nil }, 200 * time.Second, os.ErrDeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
				client, server := p.connect()
				if _, err := client.Write([]byte("x")); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second) // virtual
				if err := errors.Join(tc.end(p), readWithin(server, time.Second)); err != nil {
					t.Fatal(err)
				}
				if err := readWithin(server, tc.within); !errors.Is(err, tc.want) {
					t.Errorf("got %v, want %v", err, tc.want)
				}
			})
		})
	}
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // empties the pools
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// A connection in TIME_WAIT keeps its whole endpoint.
func TestClosedConnectionsAreSmall(t *testing.T) {
	testwait.Long(t)
	withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
		p.network.SetDefault(overlaytest.Link{Delay: 500 * time.Microsecond})
		const connections = 1000
		before := liveHeap()
		for range connections {
			client, server := p.connect()
			if err := errors.Join(client.Close(), server.Close()); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(30 * time.Second) // virtual; gVisor's own TIME_WAIT is 60 s
		if each := (liveHeap() - before) / connections; each > 1024 {
			t.Errorf("30 s after its end a connection holds %d bytes", each)
		}
	})
}

// The collector and GOMEMLIMIT count buffers that are never touched as well.
func TestIdleMeshIsSmall(t *testing.T) {
	before := liveHeap()
	a := mustOpen(t, core.Config{Store: mustInit(t, "a"), LocalAddrs: loopback})
	mustReach(t, a, mustOpen(t, core.Config{Store: mustJoin(t, a, "b"), LocalAddrs: loopback}))
	if each := (liveHeap() - before) / 2; each > 8e6 {
		t.Errorf("an idle Mesh holds %d bytes of heap, want 8 MB at most", each)
	}
}
