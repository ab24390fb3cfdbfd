package meshnet_test

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// settle is enough virtual time for a change to reach all gateways.
const settle = 15 * time.Second

// joinOrganisation starts the first gateway of a new organisation.
func (m *testMesh) joinOrganisation(t *testing.T, name, gateway, prefix string) *meshnet.Gateway {
	prefixes := []netip.Prefix{netip.MustParsePrefix(prefix)}
	cfg := m.host()
	cfg.Store = new(overlay.MemStore)
	ticket := must(m.zurich.Mesh().Ticket(overlay.TicketRequest{Site: name, SitePrefix: name + "-", Prefixes: prefixes}))
	must(overlay.Join(t.Context(), cfg.Store, ticket, overlay.JoinOptions{
		ListenPacket: cfg.ListenPacket, First: overlay.FirstGateway{Site: name + "-main", Gateway: gateway, Prefixes: prefixes},
	}))
	return m.start(meshnet.Config{Overlay: cfg})
}

// The same list of members works at each of them, and Addr is an address.
func TestNamesAndOwnAddress(t *testing.T) {
	mesh := newTestMesh()
	defer mesh.close()
	zurich, lagos := mesh.zurich, mesh.join("lagos")
	defer must(zurich.Listen("tcp", ":80")).Close()
	for _, tc := range []struct {
		name    string
		from    *meshnet.Gateway
		address string
	}{
		{"own site", zurich, "zurich:80"},
		{"own gateway", zurich, "GW-Zurich:80"},
		{"upper case", lagos, "ZURICH:80"},
		{"final dot", lagos, "zurich.:80"},
	} {
		if _, err := tc.from.DialContext(t.Context(), "tcp", tc.address); err != nil {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

func TestAnotherOrganisationCannotCaptureAName(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		lagos := mesh.join("lagos")
		mesh.joinOrganisation(t, "kyoto", "lagos", "10.20.0.0/16")
		lima := mesh.joinOrganisation(t, "lima", "", "10.30.0.0/16")
		time.Sleep(settle)

		if got, err := mesh.zurich.Lookup(t.Context(), "lagos"); err != nil || got != lagos.Addrs()[0] {
			t.Errorf("in the site's organisation: got %v, %v, want %v", got, err, lagos.Addrs()[0])
		}
		if got, err := lima.Lookup(t.Context(), "lagos"); !errors.Is(err, overlay.ErrUnknownGateway) || !strings.Contains(err.Error(), "several") {
			t.Errorf("in a third organisation: got %v, %v, want an error about the ambiguous name", got, err)
		}
	})
}

func wantCaller(t *testing.T, at *meshnet.Gateway, addr string, want meshnet.Caller) {
	t.Helper()
	got, err := at.WhoIs(addr)
	if ids, _ := (*core.Mesh)(at.Mesh()).Resolve(want.Gateway); len(ids) == 1 {
		want.ID = ids[0]
	}
	if got != want || errors.Is(err, overlay.ErrUnknownGateway) != (want == meshnet.Caller{}) {
		t.Errorf("WhoIs(%s) = %+v, %v, want %+v", addr, got, err, want)
	}
}

func TestWhoIsNamesOnlyTheOwnerOfTheRoute(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		zurich, lagos := mesh.zurich, mesh.join("lagos", "10.1.0.0/16", "2001:db8:1::/48")
		kyoto := mesh.joinOrganisation(t, "kyoto", "", "10.20.0.0/16")
		for _, issuer := range []*meshnet.Gateway{zurich, kyoto} {
			trust := (*core.Mesh)(issuer.Mesh()).Trust()
			f := must(trust.ExportFile(t.Context()))
			f.Imports = []core.Import{{Prefix: netip.MustParsePrefix("10.0.0.0/8")}, {Prefix: netip.MustParsePrefix("2001:db8::/32")}}
			must(trust.ApplyFile(t.Context(), f, core.FileOptions{}))
		}
		time.Sleep(settle)
		var none meshnet.Caller
		gateway := meshnet.Caller{Gateway: "gw-lagos", Site: "lagos", Organisation: "example"}
		host := gateway
		host.LAN = true
		overlayAddr := netip.AddrPortFrom(lagos.Addrs()[0], 1).String()

		for _, at := range []*meshnet.Gateway{zurich, lagos, kyoto} {
			wantCaller(t, at, overlayAddr, gateway)
			for _, addr := range []string{"10.1.2.3", "10.1.2.3:80", "[::ffff:10.1.2.3]:80", "2001:db8:1::5"} {
				wantCaller(t, at, addr, host)
			}
			wantCaller(t, at, "10.20.0.1", meshnet.Caller{Gateway: "gw-kyoto-main", Site: "kyoto-main", Organisation: "kyoto", LAN: true})
			for _, addr := range []string{"", "lagos", "lagos:80", "0.0.0.0", "::", "127.0.0.1:80", "10.2.0.1", "2001:db8:1::5%eth0", lagos.Addrs()[0].Next().String()} {
				wantCaller(t, at, addr, none)
			}
		}

		// Granted but not announced.
		check((*core.Mesh)(lagos.Mesh()).SetRoutes(t.Context(), []overlay.Route{{Prefix: netip.MustParsePrefix("10.1.2.0/24")}}))
		time.Sleep(settle)
		for _, at := range []*meshnet.Gateway{zurich, lagos} {
			wantCaller(t, at, "10.1.2.3", host)
			wantCaller(t, at, "10.1.3.3", none)
		}

		// Announced but not accepted here.
		cfg := mesh.host()
		cfg.Store = new(overlay.MemStore)
		cfg.Accept = []netip.Prefix{netip.MustParsePrefix("10.20.0.0/16")}
		lima := mesh.start(meshnet.Config{Ticket: mesh.ticket("lima"), Overlay: cfg})
		time.Sleep(settle)
		wantCaller(t, lima, overlayAddr, gateway)
		wantCaller(t, lima, "10.1.2.3", none)

		// Revoked: at once, before the route is removed.
		must(must(zurich.Mesh().Issuer()).Remove("gw-lagos"))
		wantCaller(t, zurich, "10.1.2.3", none)
		wantCaller(t, zurich, overlayAddr, none)

		check(zurich.Close())
		if _, err := zurich.WhoIs("10.20.0.1"); !errors.Is(err, overlay.ErrClosed) {
			t.Errorf("after Close: %v, want ErrClosed", err)
		}
	})
}

func TestWhoIsFollowsAFailover(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		gateways := map[string]*meshnet.Gateway{"gw-lagos": mesh.join("lagos", "10.1.0.0/16"), "gw-lagos-2": mesh.join("lagos", "10.1.0.0/16")}
		for range 2 {
			time.Sleep(settle)
			active := mesh.zurich.Mesh().Status().Routes[0].Gateway
			wantCaller(t, mesh.zurich, "10.1.2.3", meshnet.Caller{Gateway: active, Site: "lagos", Organisation: "example", LAN: true})
			check(gateways[active].Close())
			delete(gateways, active)
		}
	})
}

// Two issuers that cannot reach each other grant overlapping prefixes. One site loses, also where its prefix is longer.
func TestWhoIsIgnoresTheLoserOfAConflict(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		second := mesh.join("second")
		check(mesh.zurich.Mesh().Trust().AddIssuer(t.Context(), "gw-second"))
		time.Sleep(settle)
		limaHost := mesh.host()
		limaHost.Store = new(overlay.MemStore)
		mesh.network.Partition([]netip.Addr{second.Mesh().Status().Self.Endpoints[0].Addr(), limaHost.LocalAddrs()[0]})
		lagos := mesh.join("lagos", "10.1.0.0/16")
		time.Sleep(settle) // the earlier grant wins
		ticket := must(second.Mesh().Ticket(overlay.TicketRequest{Site: "lima", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.1.2.0/24")}}))
		lima := mesh.start(meshnet.Config{Ticket: ticket.Text(), Overlay: limaHost})
		mesh.network.Heal()
		time.Sleep(time.Minute)

		if c := second.Mesh().Status().Conflicts; len(c) != 1 || c[0].Loser != "gw-lima" {
			t.Fatalf("conflicts %+v, want one that gw-lima loses", c)
		}
		for _, at := range []*meshnet.Gateway{mesh.zurich, second, lagos} {
			wantCaller(t, at, "10.1.2.3", meshnet.Caller{Gateway: "gw-lagos", Site: "lagos", Organisation: "example", LAN: true})
		}
		if got, _ := lima.WhoIs("10.1.2.3"); got.Site == "lima" {
			t.Errorf("the loser attributes the address to itself: %+v", got)
		}
	})
}

func TestWhoIsAllocatesNothing(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		mesh.join("lagos", "10.1.0.0/16")
		time.Sleep(settle)
		if n := testing.AllocsPerRun(1000, func() { must(mesh.zurich.WhoIs("10.1.2.3:49152")) }); n != 0 {
			t.Errorf("%v allocations per call, want 0", n)
		}
	})
}
