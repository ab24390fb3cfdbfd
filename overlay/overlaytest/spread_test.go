package overlaytest

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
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
