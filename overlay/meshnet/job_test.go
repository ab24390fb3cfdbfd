package meshnet_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

const day = 24 * time.Hour

func TestShortJobRenewsItsCertificate(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		mesh.network.SetDefault(overlaytest.Link{Delay: 100 * time.Millisecond})
		var ahead atomic.Int64
		host := func() meshnet.Config {
			c := mesh.host()
			c.Store, c.Now = new(overlay.MemStore), func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
			return meshnet.Config{Overlay: c}
		}
		issuer, job := host(), host()
		g, _, err := meshnet.Create(t.Context(), issuer, "jobs", "hq")
		check(err)
		job.Ticket = must(g.Mesh().Ticket(overlay.TicketRequest{Site: "job"})).Text()
		run := func(cfg meshnet.Config) time.Time {
			g := mesh.start(cfg)
			check(g.Close())
			return g.Mesh().Self().NotAfter
		}
		first := run(job)
		if ahead.Store(int64(14 * day)); !run(job).Equal(first) {
			t.Error("the certificate was renewed before 15 days")
		}
		if ahead.Store(int64(16 * day)); !run(job).After(first) {
			t.Error("the job has not renewed its certificate")
		}
		check(g.Close())

		ahead.Store(int64(416 * day))
		if _, err := fetch(t, mesh.start(job), "tcp", "hq:80"); !errors.Is(err, overlay.ErrNoPath) || !strings.Contains(err.Error(), "the certificate of this gateway ended") {
			t.Errorf("dial with an expired certificate: %v", err)
		}
	})
}

// A join delivers four records, so the mesh is larger than that.
func TestFirstDialWaitsForTheRecordsOfAllMembers(t *testing.T) {
	testwait.Slow(t)
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		const sites = 7
		for i := range sites {
			mesh.join(fmt.Sprint("s", i))
		}
		time.Sleep(settle)
		ticket := mesh.pool("ci").Text()
		mesh.network.SetDefault(overlaytest.Link{Delay: 400 * time.Millisecond})
		job := mesh.start(meshnet.Config{Ticket: ticket, Overlay: mesh.host()})
		errs := make(chan error, sites)
		for i := range sites {
			go func() { _, err := job.Lookup(t.Context(), fmt.Sprint("s", i)); errs <- err }()
		}
		for range sites {
			if err := <-errs; errors.Is(err, overlay.ErrUnknownGateway) {
				t.Error(err)
			}
		}
		if _, err := job.Lookup(t.Context(), "atlantis"); !errors.Is(err, overlay.ErrUnknownGateway) {
			t.Errorf("a name that no member has: %v", err)
		}
	})
}

func TestIsolatedMemberDoesNotSayThatANameIsUnknown(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		cfg := meshnet.Config{Dir: t.TempDir(), Ticket: mesh.ticket("job"), Overlay: mesh.host()}
		check(mesh.start(cfg).Close())
		mesh.join("lagos")
		mesh.network.Partition(cfg.Overlay.LocalAddrs())
		job := mesh.start(cfg)
		for _, host := range []string{"lagos", "nas.lagos.example.internal"} {
			if _, err := job.Lookup(t.Context(), host); !errors.Is(err, overlay.ErrNoPath) || errors.Is(err, overlay.ErrUnknownGateway) {
				t.Errorf("%s: got %v, want ErrNoPath alone", host, err)
			}
		}
	})
}

func TestCloseAndShutdownWaitForWrittenData(t *testing.T) {
	testwait.Slow(t)
	const size = 1_000_000
	shutdown := func(limit time.Duration) func(*meshnet.Gateway) error {
		return func(g *meshnet.Gateway) error {
			ctx, cancel := context.WithTimeout(context.Background(), limit)
			defer cancel()
			return g.Shutdown(ctx)
		}
	}
	for name, tc := range map[string]struct {
		outage time.Duration
		stop   func(*meshnet.Gateway) error
		want   []error
	}{
		"Close on a slow link":       {0, (*meshnet.Gateway).Close, nil},
		"Close in an outage":         {20 * time.Second, (*meshnet.Gateway).Close, []error{overlay.ErrUndelivered}},
		"Shutdown in an outage":      {20 * time.Second, shutdown(time.Hour), nil},
		"Shutdown with a deadline":   {0, shutdown(time.Second), []error{overlay.ErrUndelivered, context.DeadlineExceeded}},
		"Shutdown until TCP ends it": {2 * time.Hour, shutdown(time.Hour), []error{overlay.ErrUndelivered}},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
				listener, received := must(mesh.zurich.Listen("tcp", ":80")), make(chan int64, 1)
				go func() { n, _ := io.Copy(io.Discard, must(listener.Accept())); received <- n }()
				job := must(meshnet.Start(t.Context(), meshnet.Config{Dir: t.TempDir(), Ticket: mesh.ticket("job"), Overlay: mesh.host()}))
				mesh.network.SetDefault(overlaytest.Link{Delay: 25 * time.Millisecond, Rate: size / 8})
				conn := must(job.DialContext(t.Context(), "tcp", "zurich:80"))
				must(conn.Write(make([]byte, size)))
				check(conn.Close())
				if time.Sleep(time.Second); tc.outage > 0 {
					mesh.network.Partition([]netip.Addr{overlaytest.Underlay(0)})
					defer time.AfterFunc(tc.outage, mesh.network.Heal).Stop()
				}
				err := tc.stop(job)
				for _, want := range tc.want {
					if !errors.Is(err, want) {
						t.Errorf("got %v, want %v", err, want)
					}
				}
				if tc.want == nil && (err != nil || <-received != size) {
					t.Errorf("the data has not arrived: %v", err)
				}
				if err := job.Wait(); !errors.Is(err, overlay.ErrClosed) {
					t.Errorf("Wait: %v", err)
				}
			})
		})
	}
}

// Segments from the peer are no progress.
func TestCloseDoesNotWaitForAPeerThatOnlyWrites(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		listener := must(mesh.zurich.Listen("tcp", ":80"))
		job := must(meshnet.Start(t.Context(), meshnet.Config{Dir: t.TempDir(), Ticket: mesh.ticket("job"), Overlay: mesh.host()}))
		conn, peer := must(job.DialContext(t.Context(), "tcp", "zurich:80")), must(listener.Accept())
		check(conn.SetWriteDeadline(time.Now().Add(time.Second)))
		for err := error(nil); err == nil; {
			_, err = conn.Write(make([]byte, 1<<20))
		}
		var gaveUp atomic.Bool
		go func() {
			for range 600 {
				if _, err := peer.Write([]byte{0}); err != nil {
					return
				}
				time.Sleep(time.Second)
			}
			gaveUp.Store(true)
		}()
		if err := job.Close(); !errors.Is(err, overlay.ErrUndelivered) || gaveUp.Load() {
			t.Errorf("got %v; waited for as long as the peer wrote: %t", err, gaveUp.Load())
		}
	})
}

func TestOnlyMembersThatOthersDependOnRaiseWarnings(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		members := []*meshnet.Gateway{mesh.join("laptop", "10.99.0.1/32"), mesh.join("job"), mesh.join("lan", "10.1.0.0/16"), mesh.join("issuer")}
		check(mesh.zurich.Mesh().Trust().AddIssuer(t.Context(), "gw-issuer"))
		time.Sleep(settle)
		for _, g := range members {
			check(g.Close())
		}
		time.Sleep(settle)
		status := mesh.zurich.Mesh().Status()
		for _, p := range status.Peers {
			want := p.Site == "laptop" || p.Site == "job"
			if warned := strings.Contains(fmt.Sprint(status.Warnings), p.Gateway+" of site"); p.Intermittent != want || warned == want {
				t.Errorf("%s: intermittent is %t, and the warnings are %q", p.Site, p.Intermittent, status.Warnings)
			}
		}
	})
}
