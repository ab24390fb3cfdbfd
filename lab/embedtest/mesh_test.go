package embedtest

import (
	"net"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay"
)

func loopback() []netip.Addr { return []netip.Addr{netip.MustParseAddr("127.0.0.1")} }

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustOpen(t testing.TB, cfg overlay.Config) *overlay.Mesh {
	t.Helper()
	if cfg.LocalAddrs == nil {
		cfg.LocalAddrs = loopback
	}
	m, err := overlay.Open(t.Context(), cfg)
	check(t, err)
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return m
}

// mustInit returns the first gateway of a mesh, at the site a.
func mustInit(t testing.TB) *overlay.Mesh {
	t.Helper()
	store := new(overlay.MemStore)
	_, err := overlay.Init(store, overlay.InitRequest{Mesh: "test", Site: "a"})
	check(t, err)
	return mustOpen(t, overlay.Config{Store: store})
}

func mustJoin(t testing.TB, issuer *overlay.Mesh, site string, prefixes ...netip.Prefix) overlay.Store {
	t.Helper()
	ticket, err := issuer.Ticket(overlay.TicketRequest{Site: site, Prefixes: prefixes})
	check(t, err)
	store := new(overlay.MemStore)
	_, err = overlay.Join(t.Context(), store, ticket, overlay.JoinOptions{})
	check(t, err)
	return store
}

// mustListen returns a listener of one program, and another program.
func mustListen(t testing.TB) (l net.Listener, client *overlay.Mesh) {
	t.Helper()
	a := mustInit(t)
	l, err := a.Listen("tcp", ":80")
	check(t, err)
	return l, mustOpen(t, overlay.Config{Store: mustJoin(t, a, "b")})
}
