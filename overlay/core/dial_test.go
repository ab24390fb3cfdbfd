package core_test

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// mustGreet lets m say hello to whoever connects to its port 80.
func mustGreet(t testing.TB, m *core.Mesh) {
	t.Helper()
	l, err := m.Listen("tcp", ":80")
	if err != nil {
		t.Fatal(err)
	}
	go func() { // ends with m
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(conn, "hello")
			_ = conn.Close()
		}
	}()
}

func greeting(ctx context.Context, m *core.Mesh, address string) (string, error) {
	conn, err := m.DialContext(ctx, "tcp", address)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	b, err := io.ReadAll(conn)
	return string(b), err
}

func TestDialKnowsNames(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		a := mustOpen(t, p.config(0, mustInit(t, "one", "10.1.0.0/16")))
		mustGreet(t, a)
		b := mustOpen(t, p.config(1, p.join(a, 1, "lagos", "10.2.0.0/16")))
		mustGreet(t, b)
		self := a.Status().Self
		for _, host := range []string{"one", "gw-one", self.ID, self.Overlay.String(), "gw-lagos"} {
			if got, err := greeting(t.Context(), b, net.JoinHostPort(host, "80")); got != "hello" {
				t.Errorf("%s: got %q, %v", host, got, err)
			}
		}
	})
}

func TestDialSaysWhoIsMissing(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		a := mustOpen(t, p.config(0, mustInit(t, "one", "10.1.0.0/16")))
		b := mustOpen(t, p.config(1, p.join(a, 1, "two", "10.2.0.0/16")))
		if err := b.WaitReachable(t.Context(), "one"); err != nil {
			t.Fatal(err)
		}
		_, refused := b.DialContext(t.Context(), "tcp", "one:81")
		_, silent := b.DialContext(t.Context(), "tcp", "10.1.0.9:80")
		if err := a.Close(); err != nil {
			t.Fatal(err)
		}
		testwait.Within(t, 30*time.Second, "no peer is up", func() bool { return !slices.ContainsFunc(b.Status().Peers, isUp) })
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		_, gone := b.DialContext(ctx, "tcp", "10.1.0.9:80")
		_, unknown := b.DialContext(t.Context(), "tcp", "three:80")
		_, nowhere := b.DialContext(t.Context(), "tcp", "172.16.0.1:80")
		for _, tc := range []struct {
			name     string
			err      error
			is       []error
			gateways []string
			says     string
		}{
			{"port closed", refused, []error{syscall.ECONNREFUSED}, nil, "refused"},
			{"host silent", silent, []error{syscall.EHOSTUNREACH}, []string{"gw-one"}, "gateway gw-one of site one: it is up, and the host behind it does not answer"},
			{"gateway gone", gone, []error{core.ErrNoPath, context.DeadlineExceeded}, []string{"gw-one"},
				"gateway gw-one of site one: it has been unreachable for"},
			{"no such name", unknown, []error{core.ErrUnknownGateway}, nil, "three: no gateway or site of the mesh has this name"},
			{"no such address", nowhere, []error{core.ErrUnknownGateway}, nil, "172.16.0.1: no gateway of the mesh announces this address"},
		} {
			for _, want := range tc.is {
				if !errors.Is(tc.err, want) {
					t.Errorf("%s: %v is not %v", tc.name, tc.err, want)
				}
			}
			if _, ok := errors.AsType[*net.OpError](tc.err); !ok {
				t.Errorf("%s: %v is no *net.OpError", tc.name, tc.err)
			}
			e, _ := errors.AsType[*core.UnreachableError](tc.err)
			if e != nil && !slices.Equal(e.Gateways, tc.gateways) || e == nil && tc.gateways != nil {
				t.Errorf("%s: got %#v, want the gateways %q", tc.name, e, tc.gateways)
			}
			if tc.err == nil || !strings.Contains(tc.err.Error(), tc.says) {
				t.Errorf("%s: got %v, want %q", tc.name, tc.err, tc.says)
			}
		}
	})
}

func TestWaitReachableEndsWithContextAndMesh(t *testing.T) {
	m := mustOpen(t, core.Config{Store: mustInit(t, "one", "10.1.0.0/16"), LocalAddrs: loopback})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := m.WaitReachable(ctx, "two"); !errors.Is(err, context.Canceled) || !errors.Is(err, core.ErrUnknownGateway) {
		t.Errorf("cancelled: got %v", err)
	}
	waited := make(chan error, 1)
	go func() { waited <- m.WaitReachable(context.Background(), "two") }()
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-waited; !errors.Is(err, core.ErrClosed) {
		t.Errorf("closed: got %v", err)
	}
}

// The others, NATs and firewalls know the old port.
func TestPortStaysOverARestart(t *testing.T) {
	store := mustInit(t, "one", "10.1.0.0/16")
	ports := make(map[uint16]bool)
	for range 3 {
		m, err := core.Open(t.Context(), core.Config{Store: store, LocalAddrs: loopback})
		if err != nil {
			t.Fatal(err)
		}
		ports[m.Status().Self.Port] = true
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if len(ports) != 1 {
		t.Errorf("got ports %v, want one", ports)
	}
}

func TestPortThatIsTakenIsNoFault(t *testing.T) {
	store := mustInit(t, "one", "10.1.0.0/16")
	m := mustOpen(t, core.Config{Store: store, LocalAddrs: loopback})
	port := int(m.Status().Self.Port)
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	taken, err := net.ListenUDP("udp4", &net.UDPAddr{Port: port})
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	mustOpen(t, core.Config{Store: store, LocalAddrs: loopback})
}

// BenchmarkFirstRequest is what a program waits for that opens its gateway and
// asks another one at once.
func BenchmarkFirstRequest(b *testing.B) {
	a := mustOpen(b, core.Config{Store: mustInit(b, "one", "10.1.0.0/16")})
	mustGreet(b, a)
	store := mustJoin(b, a, "two", "10.2.0.0/16")
	for b.Loop() {
		m, err := core.Open(b.Context(), core.Config{Store: store})
		if err != nil {
			b.Fatal(err)
		}
		if _, err := greeting(b.Context(), m, "one:80"); err != nil {
			b.Fatal(err)
		}
		b.StopTimer()
		if err := m.Close(); err != nil {
			b.Fatal(err)
		}
		b.StartTimer()
	}
}
