package overlaytest

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// inQuietWorld runs a test in a world whose gateways have converged, and have finished the work of their start.
func inQuietWorld(t *testing.T, gateways int, test func(*testing.T, *World)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := NewWorld(t, WorldOptions{
			Gateways: gateways, Network: Options{Link: Link{Delay: 20 * time.Millisecond}, Seed: 1},
			Configure: func(g *Gateway, c *core.Config) { // Like meshd, each gateway publishes a name.
				c.Names.Hosts = []core.HostName{{Name: "host", Addr: g.Prefixes[0].Addr().Next()}}
			},
		})
		defer w.Close()
		w.StartAll()
		w.MustConverge(2 * time.Minute)
		time.Sleep(time.Minute)
		test(t, w)
	})
}

func TestChangeOfALargeRecordSpreadsWithinSeconds(t *testing.T) {
	testwait.Slow(t)
	t.Parallel()
	inQuietWorld(t, 12, func(t *testing.T, w *World) {
		g := w.Gateway(5)
		for count := 60; count < 64; count++ {
			var routes []core.Route
			for a := g.Prefixes[0].Addr(); len(routes) < count; a = a.Next().Next() {
				routes = append(routes, core.Route{Prefix: netip.PrefixFrom(a, 32)})
			}
			if err := g.SetRoutes(routes); err != nil {
				t.Fatal(err)
			}
			lacksRoute := func(other *Gateway) bool {
				isLast := func(r core.RouteStatus) bool { return r.Prefix == routes[count-1].Prefix }
				return other != g && !slices.ContainsFunc(other.mesh.Status().Routes, isLast)
			}
			hasSpread := func() bool { return !slices.ContainsFunc(w.Gateways(), lacksRoute) }
			testwait.Within(t, 3*time.Second, "all gateways have the route", hasSpread)
			time.Sleep(5 * time.Second)
		}
	})
}

// mustSetPolicy sets an ACL at gateway 0, and waits until that issuer has seen the acknowledgements of all live gateways.
func mustSetPolicy(t *testing.T, w *World, port int, limit time.Duration) {
	t.Helper()
	issuer := w.Gateway(0).mesh.Trust()
	if err := issuer.SetPolicy(fmt.Sprintf("deny from any to any tcp %d\n", port)); err != nil {
		t.Fatal(err)
	}
	testwait.Within(t, limit, "all gateways enforce the ACL", func() bool { return len(issuer.Policy().Behind) == 0 })
}

func TestChangeOfTheACLCostsTheSameInAnyMesh(t *testing.T) {
	testwait.Slow(t)
	t.Parallel()
	for _, gateways := range []int{8, 32} {
		inQuietWorld(t, gateways, func(t *testing.T, w *World) {
			const window, limit = 30 * time.Second, 20_000
			sent := func() int { return int(w.Network().Stats().Bytes - w.Gateway(0).Host().Stats().Bytes) } // by all but the issuer
			bytesOf := func(action func()) int {
				before, end := sent(), time.Now().Add(window)
				action()
				time.Sleep(time.Until(end))
				return (sent() - before) / (gateways - 1)
			}
			bytesOf(func() { mustSetPolicy(t, w, 1, 10*time.Second) })
			before := bytesOf(func() {}) // The idle traffic still falls, as the pairs get their preshared keys.
			cost := bytesOf(func() { mustSetPolicy(t, w, 2, 3*time.Second) })
			cost -= (before + bytesOf(func() {})) / 2
			if t.Logf("a change costs each of %d gateways %d bytes", gateways, cost); cost > limit {
				t.Errorf("want %d bytes at most", limit)
			}
		})
	}
}

// Only the issuers get the acknowledgements, and a crash can lose them there.
func TestEveryGatewayKnowsWhoLacksTheACL(t *testing.T) {
	testwait.Slow(t)
	t.Parallel()
	inQuietWorld(t, 12, func(t *testing.T, w *World) {
		issuer, off := w.Gateway(0), w.Gateway(11)
		expect := func(when string, g *Gateway) {
			t.Helper()
			if behind := g.mesh.Trust().Policy().Behind; !slices.Equal(behind, []string{off.Name}) {
				t.Errorf("%s, %s says that %v lack the ACL, want %s", when, g.Name, behind, off.Name)
			}
		}
		for port := range 2 * state.CacheBurst { // Later records are not written at once.
			mustSetPolicy(t, w, 1+port, 10*time.Second)
			time.Sleep(5 * time.Second)
		}
		off.Crash()
		if err := issuer.mesh.Trust().SetPolicy("deny from any to any tcp 23\n"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		expect("after a change", issuer)
		expect("after a change", w.Gateway(1))
		issuer.Crash()
		time.Sleep(30 * time.Second)
		if p := w.Gateway(2).mesh.Trust().Policy(); len(p.Behind) > 0 || !slices.Equal(p.Unknown, []string{off.Name}) {
			t.Errorf("without the issuer, %v lack the ACL, and %v may lack it; want only that %s may", p.Behind, p.Unknown, off.Name)
		}
		if err := issuer.Start(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		expect("after its crash", issuer)
	})
}

func TestGatewayWithoutAPathToTheIssuerGetsTheACLBeforeItFailsClosed(t *testing.T) {
	testwait.Slow(t)
	t.Parallel()
	inQuietWorld(t, 8, func(t *testing.T, w *World) {
		mustSetPolicy(t, w, 1, 10*time.Second)
		const far = 7
		w.Cut(0, far)
		w.Cut(far, 0)
		for port := 2; port < 6; port++ {
			time.Sleep(time.Minute)
			mustSetPolicy(t, w, port, policydb.Transit-2*time.Second)
		}
	})
}
