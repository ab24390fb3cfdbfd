package core_test

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// mustInit founds a mesh in memory.
func mustInit(t testing.TB, site string, prefixes ...string) *core.MemStore {
	t.Helper()
	store := new(core.MemStore)
	if _, err := core.Init(store, core.InitRequest{Mesh: "test", Site: site, Prefixes: mustPrefixes(t, prefixes...)}); err != nil {
		t.Fatal(err)
	}
	return store
}

func mustPrefixes(t testing.TB, texts ...string) []netip.Prefix {
	t.Helper()
	var out []netip.Prefix
	for _, text := range texts {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, p)
	}
	return out
}

// mustOpen starts a gateway that ends with the test.
func mustOpen(t testing.TB, cfg core.Config) *core.Mesh {
	t.Helper()
	if testing.Verbose() && os.Getenv("MESH_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	m, err := core.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return m
}

// mustJoin makes a further gateway through a ticket of issuer.
func mustJoin(t testing.TB, issuer *core.Mesh, site string, prefixes ...string) *core.MemStore {
	t.Helper()
	ticket, err := issuer.Ticket(core.TicketRequest{Site: site, Prefixes: mustPrefixes(t, prefixes...)})
	if err != nil {
		t.Fatal(err)
	}
	store := new(core.MemStore)
	ctx := testwait.Context(t)
	parsed, err := core.ParseTicket(ticket.Text())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := core.Join(ctx, store, parsed, core.JoinOptions{}); err != nil {
		t.Fatal(err)
	}
	return store
}

func loopback() []netip.Addr { return []netip.Addr{netip.MustParseAddr("127.0.0.1")} }

// mustSee waits until a peer of m answers.
func mustSee(t testing.TB, m *core.Mesh) {
	t.Helper()
	testwait.Until(t, func() error {
		if s := m.Status(); !slices.ContainsFunc(s.Peers, isUp) {
			return fmt.Errorf("no peer is up: %+v", s)
		}
		return nil
	})
}

func isUp(p core.PeerStatus) bool { return p.State == core.PeerUp }

func TestTwoGatewaysCarryTCPInsideOneProcess(t *testing.T) {
	a := mustOpen(t, core.Config{Store: mustInit(t, "one", "10.1.0.0/16"), LocalAddrs: loopback})
	b := mustOpen(t, core.Config{Store: mustJoin(t, a, "two", "10.2.0.0/16"), LocalAddrs: loopback})
	mustSee(t, a)
	mustSee(t, b)

	l, err := a.Listen("tcp", ":80")
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		_, _ = io.Copy(conn, conn)
		_ = conn.Close()
	}()
	ctx := testwait.Context(t)
	conn, err := b.DialContext(ctx, "tcp", net.JoinHostPort(a.Status().Self.Overlay.String(), "80"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Write([]byte("hello")); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 5)
	if _, err := io.ReadFull(conn, buf); err != nil {
		t.Fatal(err)
	}
	if string(buf) != "hello" {
		t.Errorf("echo: got %q", buf)
	}
	if err := errors.Join(conn.Close(), l.Close()); err != nil {
		t.Error(err)
	}
}
