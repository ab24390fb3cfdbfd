package meshnet_test

import (
	"context"
	"maps"
	"net"
	"net/http"
	"reflect"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/benchtest"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// benchMesh is an issuer of site0 with the records of all sites, on an in-memory network. Of the other members, only that of
// site1 is up, and serves HTTP.
type benchMesh struct {
	*testing.B // the benchmark that is running
	testMesh
	configs [2]overlay.Config    // of site0 and site1
	saved   [2]*overlay.MemStore // their first state
	issuer  *meshnet.Gateway
}

// benchCall prepares a call, and returns the function to measure.
type benchCall func(m *benchMesh) func()

// plain is a call without preparation.
func plain(call func(ctx context.Context, g *meshnet.Gateway)) benchCall {
	return func(m *benchMesh) func() { return func() { call(m.Context(), m.issuer) } }
}

// changing is a call after which the members need their first state again.
func changing(call benchCall) benchCall {
	return func(m *benchMesh) func() {
		operation := call(m)
		return func() {
			operation()
			m.issuer = nil
		}
	}
}

var newSite = meshnet.TicketRequest{Site: "new"}

// benchCalls has the functions of the package, and the methods of Gateway.
var benchCalls = map[string]benchCall{
	"Create": func(m *benchMesh) func() {
		cfg := meshnet.Config{Overlay: m.host()}
		return func() {
			g, _, err := meshnet.Create(m.Context(), cfg, "other", "first")
			check(err)
			m.gateways = append(m.gateways, g)
		}
	},
	"Start": changing(func(m *benchMesh) func() { // with the join, and until all members are known
		cfg := meshnet.Config{Ticket: must(m.issuer.Ticket(newSite)).Text(), Store: new(overlay.MemStore), Overlay: m.host()}
		return func() { must(m.start(cfg).Peers(m.Context(), "")) }
	}),
	"AddIssuer": changing(plain(func(ctx context.Context, g *meshnet.Gateway) { check(g.AddIssuer(ctx, "gw-site1")) })),
	"Ticket":    changing(plain(func(_ context.Context, g *meshnet.Gateway) { must(g.Ticket(newSite)) })),
	"CancelTicket": changing(func(m *benchMesh) func() {
		id := must(m.issuer.Ticket(newSite)).ID()
		return func() { check(m.issuer.CancelTicket(id)) }
	}),
	"Close":    changing(plain(func(_ context.Context, g *meshnet.Gateway) { check(g.Close()) })),
	"Shutdown": changing(plain(func(ctx context.Context, g *meshnet.Gateway) { check(g.Shutdown(ctx)) })),
	"Wait": changing(func(m *benchMesh) func() {
		check(m.issuer.Close())
		return func() { _ = m.issuer.Wait() } // ErrClosed
	}),
	"Addrs":  plain(func(_ context.Context, g *meshnet.Gateway) { g.Addrs() }),
	"Self":   plain(func(_ context.Context, g *meshnet.Gateway) { g.Self() }),
	"Mesh":   plain(func(_ context.Context, g *meshnet.Gateway) { g.Mesh().Status() }),
	"WhoIs":  plain(func(_ context.Context, g *meshnet.Gateway) { must(g.WhoIs("10.1.1.7:80")) }),
	"Lookup": plain(func(ctx context.Context, g *meshnet.Gateway) { must(g.Lookup(ctx, "site1")) }),
	"Peers":  plain(func(ctx context.Context, g *meshnet.Gateway) { must(g.Peers(ctx, "")) }),
	"WatchPeers": plain(func(ctx context.Context, g *meshnet.Gateway) {
		for _, err := range g.WatchPeers(ctx, "") {
			check(err)
			break
		}
	}),
	"Resolver": plain(func(ctx context.Context, g *meshnet.Gateway) { must(g.Resolver().LookupHost(ctx, "site1")) }),
	"DialContext": plain(func(ctx context.Context, g *meshnet.Gateway) {
		check(must(g.DialContext(ctx, "tcp", "site1:80")).Close())
	}),
	"HTTPClient": plain(func(_ context.Context, g *meshnet.Gateway) {
		check(must(g.HTTPClient().Get("http://site1/")).Body.Close())
	}),
	"Listen":       plain(func(_ context.Context, g *meshnet.Gateway) { check(must(g.Listen("tcp", ":0")).Close()) }),
	"ListenPacket": plain(func(_ context.Context, g *meshnet.Gateway) { check(must(g.ListenPacket("udp", ":0")).Close()) }),
}

func TestEveryMethodHasABenchmark(t *testing.T) {
	for method := range reflect.TypeFor[*meshnet.Gateway]().Methods() {
		if benchCalls[method.Name] == nil {
			t.Errorf("Gateway.%s has no benchmark; add one to benchCalls", method.Name)
		}
	}
}

func BenchmarkMeshnet(b *testing.B) {
	for _, size := range benchtest.Sizes {
		b.Run(size.String(), func(b *testing.B) {
			m := newBenchMesh(b, size)
			defer m.stop()
			for _, name := range slices.Sorted(maps.Keys(benchCalls)) {
				b.Run("meshnet "+name, func(b *testing.B) {
					m.B = b
					benchtest.Measure(b, func() func() {
						if m.issuer == nil {
							m.restore()
						}
						return benchCalls[name](m)
					})
				})
			}
		})
	}
}

func newBenchMesh(b *testing.B, size benchtest.Size) *benchMesh {
	m := &benchMesh{B: b, testMesh: testMesh{network: overlaytest.NewNetwork(overlaytest.Options{})}}
	m.configs = [2]overlay.Config{m.host(), m.host()}
	m.saved = [2]*overlay.MemStore{new(overlay.MemStore), new(overlay.MemStore)}
	first := meshnet.Config{Store: m.saved[0], Port: meshnet.DefaultPort, Overlay: m.configs[0]}
	issuer, _, err := meshnet.Create(b.Context(), first, "bench", benchtest.Site(0), benchtest.LAN(0))
	check(err)
	m.zurich = issuer
	for i := size.Gateways - 1; i > 0; i-- {
		ticket := m.ticket(benchtest.Site(i), benchtest.LAN(i).String())
		cfg := meshnet.Config{Ticket: ticket, Store: new(overlay.MemStore), Overlay: m.host()}
		if i == 1 {
			cfg.Store, cfg.Overlay = m.saved[1], m.configs[1]
		}
		m.stop()
		m.start(cfg)
		testwait.Until(b, func() error {
			_, err := issuer.Lookup(b.Context(), benchtest.Site(i))
			return err
		})
	}
	check(issuer.Mesh().Trust().SetPolicy(size.ACL()))
	m.awaitPeer(issuer)
	m.stop()
	check(issuer.Close())
	return m
}

func (m *benchMesh) stop() {
	m.close()
	m.gateways = nil
}

// restore starts both members from their first state.
func (m *benchMesh) restore() {
	m.stop()
	m.issuer = m.start(meshnet.Config{Store: m.saved[0].Clone(), Overlay: m.configs[0]})
	server := m.start(meshnet.Config{Store: m.saved[1].Clone(), Overlay: m.configs[1]})
	go func(l net.Listener) { _ = http.Serve(l, http.NotFoundHandler()) }(must(server.Listen("tcp", ":80"))) // ends with the gateway
	m.awaitPeer(m.issuer)
	check(must(m.issuer.HTTPClient().Get("http://site1/")).Body.Close())
}

// awaitPeer waits until site1 is up and enforces the ACL.
func (m *benchMesh) awaitPeer(issuer *meshnet.Gateway) {
	testwait.True(m, "site1 is up and enforces the ACL", func() bool {
		_, err := issuer.Peers(m.Context(), "")
		return err == nil && !slices.Contains(issuer.Mesh().Trust().Policy().Behind, "gw-site1")
	})
}
