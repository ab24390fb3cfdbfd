package overlay_test

import (
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func TestProgramResolvesTheNamesThatASitePublishes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 10 * time.Millisecond}, Seed: 1})
		defer w.stop()
		w.start(1)
		name := "NAS.site0." + w.meshes[1].DNS().Domain() + "."
		for _, addr := range []netip.Addr{netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("10.0.0.6")} {
			if err := w.meshes[0].DNS().Publish(overlay.Names{Hosts: []overlay.HostName{{Name: "nas", Addr: addr}}}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second) // virtual
			if got, err := w.meshes[1].Lookup(t.Context(), name); got != addr {
				t.Errorf("got %v, %v; want %v", got, err, addr)
			}
		}
		if _, err := w.meshes[1].Lookup(t.Context(), "x"+name); !errors.Is(err, overlay.ErrUnknownGateway) {
			t.Errorf("an unknown name: got %v", err)
		}
		if err := w.meshes[0].DNS().Publish(overlay.Names{Hosts: []overlay.HostName{{Name: "a b"}}}); err == nil {
			t.Error("an invalid name was published")
		}
	})
}

// The gateways have no DNS server, so each counts the queries that reach it as refused.
func TestLeafSendsQueriesToTheSiteWithTheLongestDomain(t *testing.T) {
	withLeaves(t, 4, func(t *testing.T, w *leafMesh) {
		leaf := w.join(w.ticket)
		time.Sleep(5 * time.Second) // virtual, as below
		domain := "corp.example"
		for _, g := range w.gateways {
			_, err := w.gateways[0].WidenGrant(t.Context(), overlay.WidenRequest{Gateway: g.name(), Roles: overlay.Roles{Domains: []string{domain}}})
			w.must(err)
			time.Sleep(10 * time.Second)
			before := g.Status().Counters["api.refused"]
			if _, err := leaf.Lookup(t.Context(), "dc."+domain); !errors.Is(err, overlay.ErrNoPath) || g.Status().Counters["api.refused"] == before {
				t.Errorf("no query for %s has reached %s: %v", domain, g.name(), err)
			}
			domain = "x." + domain
		}
	})
}
