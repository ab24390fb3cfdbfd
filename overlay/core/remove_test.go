package core_test

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// Gateway 1 is stolen and removed while 3 is cut off with it. Then its name and prefix go to another site.
func TestRemovedGatewayStaysOutAndLeavesItsPlace(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		network := overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
		stores, meshes := []*core.MemStore{mustInit(t, "site0", "10.0.0.0/24")}, make(map[int]*core.Mesh)
		defer func() {
			for _, m := range meshes {
				must(m.Close())
			}
			time.Sleep(10 * time.Second) // virtual: what memberlist has under way ends
		}()
		start := func(i int) {
			if meshes[i] != nil {
				must(meshes[i].Close())
			}
			host := network.Host(overlaytest.Underlay(i))
			m, err := core.Open(t.Context(),
				core.Config{Store: stores[i], Device: core.DeviceNone, Port: 1, ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs})
			must(err)
			meshes[i] = m
		}
		join := func(i int, store *core.MemStore, ticket core.Ticket) error {
			_, err := core.Join(t.Context(), store, ticket, core.JoinOptions{ListenPacket: network.Host(overlaytest.Underlay(i)).ListenPacket})
			return err
		}
		ticket := func(site, place int) core.Ticket {
			ticket, err := meshes[0].Ticket(core.TicketRequest{
				Site: fmt.Sprint("site", site), Gateway: fmt.Sprint("gw", place), Prefixes: mustPrefixes(t, fmt.Sprintf("10.0.%d.0/24", place)),
			})
			must(err)
			return ticket
		}
		add := func(i, place int) {
			stores = append(stores, new(core.MemStore))
			must(join(i, stores[i], ticket(i, place)))
			start(i)
		}
		expect := func(when string, after time.Duration, site string, at ...int) {
			t.Helper()
			time.Sleep(after) // virtual
			for _, i := range at {
				s, got := meshes[i].Status(), ""
				for _, r := range s.Routes {
					if r.Prefix == netip.MustParsePrefix("10.0.1.0/24") {
						got = r.Site
					}
				}
				up := slices.ContainsFunc(s.Peers, func(p core.PeerStatus) bool { return p.Site == "site1" && p.State == core.PeerUp })
				if got != site || up != (site == "site1") {
					t.Fatalf("%s: gateway %d sends the prefix to %q, want %q; the stolen one is up: %v", when, i, got, site, up)
				}
			}
		}
		start(0)
		for i := 1; i <= 3; i++ {
			add(i, i)
		}
		expect("at first", 10*time.Second, "site1", 0, 2, 3)
		if _, err := meshes[1].Issuer(); !errors.Is(err, core.ErrNotIssuer) {
			t.Errorf("a member: %v", err)
		}
		spare := ticket(1, 1)
		network.Partition([]netip.Addr{overlaytest.Underlay(1), overlaytest.Underlay(3)})
		issuer, err := meshes[0].Issuer()
		must(err)
		_, err = issuer.Remove("site1")
		must(err)
		expect("removed", 2*time.Second, "", 0, 2)
		expect("cut off", time.Minute, "site1", 3)
		network.Heal()
		expect("healed", 10*time.Second, "", 3)

		if err := join(1, new(core.MemStore), spare); !errors.Is(err, core.ErrTicketRefused) {
			t.Errorf("a ticket that the thief has too: %v", err)
		}
		keys := stores[1].Clone()
		must(keys.Delete("certificate"))
		if err := join(1, keys, ticket(9, 9)); !errors.Is(err, core.ErrTicketRefused) {
			t.Errorf("the old keys with a new ticket: %v", err)
		}
		for i := range 4 {
			start(i)
		}
		expect("all started anew", 10*time.Second, "", 0, 2, 3)
		add(4, 1)
		expect("given to another site", 10*time.Second, "site4", 0, 2, 3)
	})
}
