package meshnet_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// expiry is enough virtual time for an ephemeral member without an issuer to end.
const expiry = 17 * time.Minute

// cutIssuer takes zurich off the network until the ephemeral members have ended.
func (m *testMesh) cutIssuer() {
	m.network.Partition([]netip.Addr{overlaytest.Underlay(0)})
	time.Sleep(expiry)
}

func TestEphemeralMemberJoinsAgainAndKeepsItsSockets(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		web := mesh.replica(mesh.pool("web").Text())
		before := web.Addrs()
		wildcard := must(web.Listen("tcp", ":0"))
		go greet(wildcard, "any")
		go greet(must(web.Listen("tcp", "web:80")), "overlay")
		go greet(must(web.Listen("tcp", net.JoinHostPort(before[1].String(), "81"))), "pool")
		go greet(must(web.Listen("tcp", ":82")), "denied")
		closed, idle := must(web.Listen("tcp", ":83")), must(web.ListenPacket("udp", ":9"))
		echo := must(web.ListenPacket("udp", ":7"))
		go func() {
			b := make([]byte, 8)
			for n, from, err := echo.ReadFrom(b); err == nil; n, from, err = echo.ReadFrom(b) {
				must(echo.WriteTo(b[:n], from))
			}
		}()
		check(web.Mesh().SetACL([]string{"deny from any to any tcp 82"}))

		mesh.cutIssuer()
		if _, err := fetch(t, web, "tcp", "zurich:80"); !errors.Is(err, overlay.ErrEphemeralEnded) || !errors.Is(err, overlay.ErrNoPath) || errors.Is(err, net.ErrClosed) {
			t.Errorf("dial without an issuer: %v", err)
		}
		if _, err := idle.WriteTo(nil, echo.LocalAddr()); !errors.Is(err, syscall.ENETUNREACH) {
			t.Errorf("write without an issuer: %v", err)
		}
		time.AfterFunc(time.Second, func() { check(idle.SetReadDeadline(time.Now().Add(time.Second))) })
		if _, _, err := idle.ReadFrom(nil); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read with a deadline: %v", err)
		}
		time.AfterFunc(time.Second, func() { check(closed.Close()) })
		if _, err := closed.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("accept until Close: %v", err)
		}
		mesh.network.Heal()
		time.Sleep(time.Minute)

		client := mesh.join("client", "10.5.0.1/32")
		time.Sleep(settle)
		at := wildcard.Addr().(*net.TCPAddr).AddrPort()
		if at.Addr() == before[0] || at.Addr() != web.Addrs()[0] {
			t.Errorf("the listener has the address %v, the member had %v and has %v", at, before, web.Addrs())
		}
		for address, want := range map[string]string{at.String(): "any", "web:80": "overlay", "web:81": "pool"} {
			if got, err := fetch(t, client, "tcp", address); got != want {
				t.Errorf("%s: got %q, %v, want %q", address, got, err, want)
			}
		}
		for address, want := range map[string]error{"web:82": overlay.ErrDenied, "web:83": syscall.ECONNREFUSED} {
			if _, err := fetch(t, mesh.zurich, "tcp", address); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", address, err, want)
			}
		}
		conn := must(mesh.zurich.DialContext(t.Context(), "udp", "web:7"))
		check(conn.SetDeadline(time.Now().Add(time.Minute)))
		must(conn.Write([]byte("ping")))
		if _, err := conn.Read(make([]byte, 8)); err != nil {
			t.Errorf("UDP: %v", err)
		}
		if _, _, err := idle.ReadFrom(nil); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the deadline is lost: %v", err)
		}
	})
}

func TestEphemeralMemberThatCannotJoinAgainSaysWhy(t *testing.T) {
	cancel := func(mesh *testMesh, ticket overlay.Ticket) {
		must(must(mesh.zurich.Mesh().Issuer()).Cancel(ticket.ID()))
	}
	for name, tc := range map[string]struct {
		uses int
		end  func(*testMesh, overlay.Ticket)
		says string
	}{
		"removed":          {2, func(mesh *testMesh, _ overlay.Ticket) { must(must(mesh.zurich.Mesh().Issuer()).Remove("web-1")) }, "it was removed"},
		"ticket cancelled": {2, cancel, "its ticket was cancelled"},
		"one use":          {1, func(mesh *testMesh, _ overlay.Ticket) { mesh.cutIssuer() }, "no issuer has renewed"},
		"cancelled meanwhile": {2, func(mesh *testMesh, ticket overlay.Ticket) {
			mesh.cutIssuer()
			cancel(mesh, ticket)
		}, "joining again: ticket was refused"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
				ticket := must(mesh.zurich.Mesh().Ticket(overlay.TicketRequest{Site: "web", Uses: tc.uses, Ephemeral: true}))
				web := must(meshnet.Start(t.Context(), meshnet.Config{Ticket: ticket.Text(), Overlay: mesh.host()}))
				listener := must(web.Listen("tcp", ":80"))
				time.Sleep(settle)
				tc.end(mesh, ticket)
				mesh.network.Heal()
				time.Sleep(3 * time.Minute)
				if peers := mesh.zurich.Mesh().Status().Peers; len(peers) > 0 {
					t.Fatalf("the issuer has the peers %+v", peers)
				}
				_, accept := listener.Accept()
				_, dial := web.DialContext(t.Context(), "tcp", "zurich:80")
				_, listen := web.Listen("tcp", ":81")
				for call, err := range map[string]error{"Accept": accept, "DialContext": dial, "Listen": listen, "Wait": web.Wait(), "Close": web.Close()} {
					if !errors.Is(err, overlay.ErrEphemeralEnded) || !strings.Contains(err.Error(), tc.says) {
						t.Errorf("%s: got %v, want ErrEphemeralEnded with %q", call, err, tc.says)
					}
				}
				if !errors.Is(accept, net.ErrClosed) {
					t.Errorf("Accept: %v is not net.ErrClosed", accept)
				}
			})
		})
	}
}

func TestCloseEndsAMemberThatIsJoiningAgain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		web := must(meshnet.Start(t.Context(), meshnet.Config{Ticket: mesh.pool("web").Text(), Overlay: mesh.host()}))
		listener := must(web.Listen("tcp", ":80"))
		mesh.cutIssuer()
		if err := web.Close(); !errors.Is(err, overlay.ErrEphemeralEnded) {
			t.Errorf("Close: %v", err)
		}
		if _, err := listener.Accept(); !errors.Is(err, overlay.ErrClosed) {
			t.Errorf("Accept: %v", err)
		}
	})
}

// The procedure is that of docs/laptops-and-ci.md, Replace or cancel a ticket.
func TestStartUsesANewEphemeralTicket(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		go greet(must(mesh.zurich.Listen("tcp", ":80")), "zurich")
		old, next := mesh.pool("web"), mesh.pool("web")
		cfg := meshnet.Config{Dir: t.TempDir(), Ticket: old.Text(), Overlay: mesh.host()}
		check(mesh.start(cfg).Close())
		cfg.Ticket = next.Text()
		web := mesh.start(cfg)
		must(must(mesh.zurich.Mesh().Issuer()).Cancel(old.ID()))
		time.Sleep(2 * time.Minute)
		if _, err := fetch(t, web, "tcp", "zurich:80"); err != nil {
			t.Error(err)
		}
	})
}

func TestLocalErrorDoesNotEndAMemberThatJoinsAgain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		var exhausted atomic.Bool
		host := mesh.host()
		listen := host.ListenPacket
		host.ListenPacket = func(ctx context.Context, port uint16) (net.PacketConn, error) {
			if exhausted.Load() {
				return nil, os.NewSyscallError("socket", syscall.EMFILE)
			}
			return listen(ctx, port)
		}
		web := mesh.start(meshnet.Config{Ticket: mesh.pool("web").Text(), Overlay: host})
		exhausted.Store(true)
		mesh.cutIssuer()
		exhausted.Store(false)
		mesh.network.Heal()
		time.Sleep(time.Minute)
		if _, err := web.Lookup(t.Context(), "zurich"); err != nil {
			t.Error(err)
		}
	})
}
