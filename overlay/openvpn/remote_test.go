package openvpn

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// hang is a resolver that answers nobody.
func hang(ctx context.Context, _, _ string) ([]netip.Addr, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestOpenDoesNotWaitForTheResolver(t *testing.T) {
	testwait.Timed(t)
	free, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	a, _ := staticPair(newMemNet())
	a.Local, a.Remote, a.transport = free.LocalAddr().(*net.UDPAddr).AddrPort(), "router.example.org:1194", nil
	a.lookup = func(ctx context.Context, network, host string) ([]netip.Addr, error) {
		addrs, err := hang(ctx, network, host)
		if errors.Is(err, context.DeadlineExceeded) {
			t.Error("Open or Close waited until the lookup timed out")
		}
		return addrs, err
	}
	_ = free.Close()
	begun := time.Now()
	e, err := Open(t.Context(), a)
	if err != nil {
		t.Fatal(err)
	}
	if err := e.Close(); err != nil {
		t.Error(err)
	}
	testwait.Budget(t, "Open and Close with a resolver that hangs", time.Since(begun), resolveTimeout/2)
}

func TestOpenWithANameStillSeesThatThePortIsTaken(t *testing.T) {
	taken, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	a, _ := staticPair(newMemNet())
	a.Local, a.Remote, a.transport, a.lookup = taken.LocalAddr().(*net.UDPAddr).AddrPort(), "router.example.org", nil, hang
	if _, err := Open(t.Context(), a); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("Open: %v, want %v", err, syscall.EADDRINUSE)
	}
}

func TestNameIsLookedUpAnewAndItsAddressOutlivesTheResolver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addrs := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
		c := Config{Remote: "router.example.org", lookup: func(context.Context, string, string) ([]netip.Addr, error) { return addrs, nil }}
		var r remote
		find := func(attempt int, want string) {
			t.Helper()
			got, err := r.find(t.Context(), &c, attempt)
			if err != nil || got != netip.MustParseAddrPort(want) {
				t.Errorf("attempt %d: %v, %v, want %v", attempt, got, err, want)
			}
		}
		find(0, "192.0.2.1:1194")
		addrs = []netip.Addr{netip.MustParseAddr("192.0.2.7"), netip.MustParseAddr("192.0.2.8")}
		find(1, "192.0.2.8:1194")
		c.lookup = hang
		begun := time.Now()
		find(2, "192.0.2.7:1194")
		if took := time.Since(begun); took > resolveAgainTimeout {
			t.Errorf("the address that is known was used after %v, want %v", took, resolveAgainTimeout)
		}
		r = remote{}
		if _, err := r.find(t.Context(), &c, 0); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("without any address: %v, want that time is up", err)
		}
	})
}
