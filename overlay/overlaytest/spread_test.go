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
)

// inQuietWorld runs a test in a world whose gateways have converged, and have finished the work of their start.
func inQuietWorld(t *testing.T, gateways int, test func(*testing.T, *World)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := NewWorld(t, WorldOptions{Gateways: gateways, Network: Options{Link: Link{Delay: 20 * time.Millisecond}, Seed: 1}})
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

func TestAcknowledgementsOfAnACLAreNotGossiped(t *testing.T) {
	testwait.Slow(t)
	t.Parallel()
	const gateways, window = 24, 90 * time.Second
	inQuietWorld(t, gateways, func(t *testing.T, w *World) {
		bytesOf := func(action func()) int {
			before, end := w.Network().Stats().Bytes, time.Now().Add(window)
			action()
			time.Sleep(time.Until(end))
			return int(w.Network().Stats().Bytes-before) / gateways
		}
		bytesOf(func() { mustSetPolicy(t, w, 1, 10*time.Second) })
		change := bytesOf(func() { mustSetPolicy(t, w, 2, 3*time.Second) })
		for _, g := range w.Gateways() {
			if behind := g.mesh.Trust().Policy().Behind; len(behind) > 0 {
				t.Errorf("%s has not seen the acknowledgements of %v", g.Name, behind)
			}
		}
		// Gossip would send each gateway's record of more than 500 bytes twelve times.
		const limit = 20_000 + gateways*2_000
		cost := change - bytesOf(func() {})
		if t.Logf("a change costs each gateway %d bytes", cost); cost > limit {
			t.Errorf("want %d bytes at most", limit)
		}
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
