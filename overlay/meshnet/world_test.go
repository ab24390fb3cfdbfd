package meshnet_test

import (
	"context"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// testMesh is a mesh named "example" on an in-memory network. Its first gateway, of site zurich, makes the tickets.
type testMesh struct {
	zurich *meshnet.Gateway

	network  *overlaytest.Network
	hosts    int
	gateways []*meshnet.Gateway
}

func newTestMesh() *testMesh {
	m := &testMesh{network: overlaytest.NewNetwork(overlaytest.Options{})}
	cfg := m.host()
	cfg.Store = new(overlay.MemStore)
	must(overlay.Init(cfg.Store, overlay.InitRequest{Mesh: "example", Site: "zurich"}))
	m.zurich = m.start(meshnet.Config{Overlay: cfg})
	return m
}

// host returns the settings that put a gateway on a new host of the in-memory network.
func (m *testMesh) host() overlay.Config {
	host := m.network.Host(overlaytest.Underlay(m.hosts))
	m.hosts++
	return overlay.Config{ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs}
}

// ticket is what meshd ticket --site SITE --prefix PREFIX prints.
func (m *testMesh) ticket(site string, prefixes ...string) string {
	req := overlay.TicketRequest{Site: site}
	for _, p := range prefixes {
		req.Prefixes = append(req.Prefixes, netip.MustParsePrefix(p))
	}
	return must(m.zurich.Mesh().Ticket(req)).Text()
}

// join starts the gateway of a new site, and returns when it and zurich reach each other.
func (m *testMesh) join(site string, prefixes ...string) *meshnet.Gateway {
	cfg := m.host()
	cfg.Store = new(overlay.MemStore)
	g := m.start(meshnet.Config{Ticket: m.ticket(site, prefixes...), Overlay: cfg})
	must(g.Lookup(context.Background(), "zurich"))
	must(m.zurich.Lookup(context.Background(), g.Addrs()[0].String()))
	return g
}

func (m *testMesh) start(cfg meshnet.Config) *meshnet.Gateway {
	g := must(meshnet.Start(context.Background(), cfg))
	m.gateways = append(m.gateways, g)
	return g
}

func (m *testMesh) close() {
	for _, g := range m.gateways {
		check(g.Close())
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
