package meshnet_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// inVirtualTime runs a test on a new mesh.
func inVirtualTime(t *testing.T, test func(t *testing.T, mesh *testMesh)) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(10 * time.Second) // for the last timers of the closed gateways
		mesh := newTestMesh()
		defer mesh.close()
		test(t, mesh)
	})
}

func TestStartRedeemsItsTicketOnce(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		cfg := meshnet.Config{Dir: t.TempDir(), Overlay: mesh.host()}
		ticket, unused := mesh.ticket("lagos"), mesh.ticket("lima")
		for _, cfg.Ticket = range []string{ticket + "\n", ticket, "", "redeemed", unused} {
			g := mesh.start(cfg)
			if site := g.Mesh().Status().Self.Site; site != "lagos" {
				t.Errorf("site %s, want lagos", site)
			}
			check(g.Close())
		}
	})
}

func TestRemovedMemberIsToldByDialsAndByStart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		cfg := meshnet.Config{Dir: t.TempDir(), Ticket: mesh.ticket("lagos"), Overlay: mesh.host()}
		g := mesh.start(cfg)
		must(g.Lookup(t.Context(), "zurich"))
		must(must(mesh.zurich.Mesh().Issuer()).Remove("lagos"))
		time.Sleep(time.Minute) // virtual
		began := time.Now()
		if _, err := g.DialContext(t.Context(), "tcp", "zurich:80"); err == nil || !strings.Contains(err.Error(), "this gateway was removed") || time.Since(began) > 0 {
			t.Errorf("dial after %v: %v", time.Since(began), err)
		}
		check(g.Close())
		cfg.Ticket = mesh.ticket("lagos")
		if _, err := meshnet.Start(t.Context(), cfg); !errors.Is(err, overlay.ErrStateExists) || !strings.Contains(err.Error(), "was removed") {
			t.Errorf("Start: %v", err)
		}
	})
}

func TestStartSaysWhatIsWrong(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		other := newTestMesh()
		defer other.close()
		used, joined, running := mesh.ticket("lagos"), t.TempDir(), t.TempDir()
		check(mesh.start(meshnet.Config{Dir: joined, Ticket: used, Overlay: mesh.host()}).Close())
		mesh.start(meshnet.Config{Dir: running, Ticket: mesh.ticket("lima"), Overlay: mesh.host()})
		unanswered := other.ticket("lima")

		for _, tc := range []struct {
			name, dir, ticket string
			store             overlay.Store
			is                error
			text              string
		}{
			{name: "no place for the state", ticket: mesh.ticket("kyoto"), text: "Config.Dir"},
			{name: "two places", dir: t.TempDir(), store: new(overlay.MemStore), text: "not both"},
			{name: "no ticket", dir: t.TempDir(), is: overlay.ErrNoState, text: "Config.Ticket"},
			{name: "damaged ticket", dir: t.TempDir(), ticket: used[:len(used)/2], text: "Config.Ticket"},
			{name: "used ticket", dir: t.TempDir(), ticket: used, is: overlay.ErrTicketUsed},
			{name: "no issuer answers", dir: t.TempDir(), ticket: unanswered, is: overlay.ErrNoPath},
			{name: "state of another mesh", dir: joined, ticket: unanswered, is: overlay.ErrStateExists, text: "another one"},
			{name: "state in use", dir: running, is: overlay.ErrStateInUse},
		} {
			cfg := meshnet.Config{Dir: tc.dir, Ticket: tc.ticket, Overlay: mesh.host()}
			cfg.Overlay.Store = tc.store
			_, err := meshnet.Start(t.Context(), cfg)
			if err == nil || tc.is != nil && !errors.Is(err, tc.is) || !strings.Contains(err.Error(), tc.text) || strings.Contains(err.Error(), used[:40]) {
				t.Errorf("%s: got %v, want %v with %q, and no ticket", tc.name, err, tc.is, tc.text)
			}
		}
		mesh.start(meshnet.Config{Dir: joined, Overlay: mesh.host()}) // the refusal left no lock
	})
}
