package meshnet_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// In a suspend the timers of a machine stand still, and its wall clock goes on. Here the wall clocks of both members jump,
// which the issuer survives. The first dial after each sleep must succeed.
func TestFirstDialAfterASleepOfAnyLengthSucceeds(t *testing.T) {
	testwait.Slow(t)
	for seed, request := range []meshnet.TicketRequest{{}, {Ephemeral: true, Uses: 99}, {Leaf: true, Uses: 99}} {
		t.Run(fmt.Sprintf("ephemeral %v, leaf %v", request.Ephemeral, request.Leaf), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer time.Sleep(10 * time.Second) // for the last timers of the closed gateways
				var slept atomic.Int64
				mesh := &testMesh{network: overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 25 * time.Millisecond}})}
				config := func(ticket string) meshnet.Config {
					host := mesh.host()
					host.Now = func() time.Time { return time.Now().Add(time.Duration(slept.Load())) }
					return meshnet.Config{Ticket: ticket, Store: new(overlay.MemStore), Overlay: host}
				}
				issuer, _, err := meshnet.Create(t.Context(), config(""), "example", "zurich")
				defer must(issuer, err).Close()
				go greet(must(issuer.Listen("tcp", ":80")), "zurich")
				request.Site, request.TTL = "laptop", 300*24*time.Hour
				laptop := must(meshnet.Start(t.Context(), config(must(issuer.Ticket(request)).Text())))
				defer laptop.Close()

				random := rand.New(rand.NewPCG(uint64(seed), 0))
				for _, longest := range []time.Duration{time.Minute, 8 * time.Minute, 15 * time.Minute, 25 * time.Minute, 24 * time.Hour} {
					time.Sleep(5*time.Second + time.Duration(random.Int64N(int64(20*time.Second))))
					sleep := longest*3/4 + time.Duration(random.Int64N(int64(longest/4)))
					slept.Add(int64(sleep))
					for i := range 3 {
						if _, err := fetch(t, laptop, "tcp", "zurich:80"); err != nil {
							t.Errorf("dial %d after a sleep of %v: %v", i+1, sleep, err)
						}
						time.Sleep(time.Second)
					}
				}
			})
		})
	}
}

// The server takes the sleeping laptop for dead, and forgets their connection. No keep-alive helps the laptop here.
func TestReadEndsSoonAfterASleepInWhichThePeerHasResetTheConnection(t *testing.T) {
	testwait.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // for the last timers of the closed gateways
		var slept atomic.Int64
		mesh := &testMesh{network: overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 25 * time.Millisecond}})}
		config := func(ticket string) meshnet.Config {
			host := mesh.host()
			host.Now = func() time.Time { return time.Now().Add(time.Duration(slept.Load())) }
			return meshnet.Config{Ticket: ticket, Store: new(overlay.MemStore), Overlay: host}
		}
		server, _, err := meshnet.Create(t.Context(), config(""), "example", "zurich")
		defer must(server, err).Close()
		join := func(site string) *meshnet.Gateway {
			return must(meshnet.Start(t.Context(), config(must(server.Ticket(meshnet.TicketRequest{Site: site})).Text())))
		}
		defer join("lagos").Close() // confirms the death
		cfg := config(must(server.Ticket(meshnet.TicketRequest{Site: "laptop"})).Text())
		laptop := must(meshnet.Start(t.Context(), cfg))
		defer laptop.Close()
		listener := must(server.Listen("tcp", ":80"))
		conn := must(laptop.DialContext(t.Context(), "tcp", "zurich:80"))
		if err := conn.(interface{ SetKeepAlive(bool) error }).SetKeepAlive(false); err != nil {
			t.Fatal(err)
		}
		accepted := must(listener.Accept())
		time.Sleep(10 * time.Second)

		mesh.network.Partition(cfg.Overlay.LocalAddrs())
		if _, err := accepted.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Fatalf("the server has read %v", err)
		}
		accepted.Close()
		time.Sleep(time.Second)
		mesh.network.Heal()
		slept.Add(int64(time.Minute))
		_ = conn.SetReadDeadline(time.Now().Add(5 * time.Second))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the laptop has read %v", err)
		}
	})
}

func TestDialWaitsForAJoinThatIsUnderWay(t *testing.T) {
	testwait.Slow(t)
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		go greet(must(mesh.zurich.Listen("tcp", ":80")), "zurich")
		web := mesh.replica(mesh.pool("web").Text())
		mesh.cutIssuer()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := web.DialContext(ctx, "tcp", "zurich:80"); !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, meshnet.ErrNoPath) {
			t.Errorf("a dial with a deadline: %v", err)
		}
		time.AfterFunc(time.Second, mesh.network.Heal)
		if _, err := fetch(t, web, "tcp", "zurich:80"); err != nil {
			t.Error(err)
		}
	})
}

func TestConfigNeedsNoOtherPackage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		var log strings.Builder
		host := mesh.host()
		cfg := meshnet.Config{Store: new(overlay.MemStore), Port: 4711, Endpoints: []string{"192.0.2.7:443"}, Overlay: host}
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		cfg.Ticket = must(mesh.zurich.Ticket(meshnet.TicketRequest{Site: "lagos"})).Text()

		twice := cfg
		twice.Overlay.Port = 1
		invalid := cfg
		invalid.Endpoints = []string{"no-port"}
		for says, cfg := range map[string]meshnet.Config{"Config.Port or Config.Overlay.Port": twice, "want HOST:PORT": invalid} {
			if _, err := meshnet.Start(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), says) {
				t.Errorf("got %v, want %q", err, says)
			}
		}

		g := must(meshnet.Start(t.Context(), cfg))
		must(g.Lookup(t.Context(), "zurich"))
		if got := fmt.Sprint(g.Mesh().Self().Endpoints); !strings.Contains(got, "192.0.2.7:443") || !strings.Contains(got, ":4711") {
			t.Errorf("the endpoints are %s", got)
		}
		if _, err := g.Ticket(meshnet.TicketRequest{Site: "lima"}); !errors.Is(err, meshnet.ErrNotIssuer) {
			t.Errorf("a ticket of another member than the issuer: %v", err)
		}
		if _, err := g.Listen("tcp4", ":80"); !errors.Is(err, meshnet.ErrNoIPv4) {
			t.Errorf("tcp4 without an IPv4 address: %v", err)
		}
		check(g.Close())
		_, err := g.DialContext(t.Context(), "tcp", "zurich:80")
		if _, ok := err.(*net.OpError); !ok || !errors.Is(err, meshnet.ErrClosed) {
			t.Errorf("a dial after Close: %#v", err)
		}
		if !strings.Contains(log.String(), "peer up") {
			t.Errorf("the log is %q", log.String())
		}
	})
}
