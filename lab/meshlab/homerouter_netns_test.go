//go:build integration

package meshlab_test

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
)

// TestSiteBehindItsOwnRouterIsReached founds a mesh behind a home router that lets nothing in. A gateway on the internet
// joins by the ticket; no address was typed anywhere.
func TestSiteBehindItsOwnRouterIsReached(t *testing.T) {
	testwait.Timed(t)
	t.Parallel()
	lab := newLab(t, netlabtest.HomeTopology())
	home := lab.World().Host("home")
	// A release by PCP or NAT-PMP is one datagram, which a slow router still processes after meshd has stopped.
	netlabtest.StartPortForwarding(t, home, "enable_natpmp=yes", "enable_upnp=no")
	site := meshlab.Gateway{Host: "gw", Site: "home", Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.1.0/24")}}
	ctx := testwait.Context(t)
	if _, err := lab.Init(ctx, "acme", site); err != nil {
		t.Fatal(err)
	}
	if err := lab.Run(ctx, "gw"); err != nil {
		t.Fatal(err)
	}
	if err := lab.Add(ctx, "gw", meshlab.Gateway{Host: "far", Site: "far", Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.9.0/24")}}); err != nil {
		t.Fatal(err)
	}
	outer := netip.MustParseAddrPort("25.0.0.1:17946")
	testwait.Until(t, func() error {
		if peers := mustStatus(t, lab, "far").Peers; len(peers) != 1 || peers[0].Path != outer || !slices.Contains(peers[0].Endpoints, outer) {
			return errors.New("far sees " + mustMeshd(t, lab, "far", "", "status"))
		}
		return nil
	})
	var text string
	testwait.Until(t, func() error {
		if text = mustMeshd(t, lab, "gw", "", "status"); !strings.Contains(text, "port mapping  from 25.0.0.1:17946 by router 192.168.1.1 (") {
			return errors.New("status:\n" + text)
		}
		return nil
	})
	testwait.Minimum(t, "mappings that the router granted before PCP timed out", strings.Count(text, "(pcp), "), 1)
	if text := mustMeshd(t, lab, "far", "", "status"); !strings.Contains(text, "port mapping  not needed: this host has a public address\n") {
		t.Errorf("status of who needs no router:\n%s", text)
	}
	if w := mustStatus(t, lab, "gw").Warnings; len(w) > 0 {
		t.Errorf("warnings: %q", w)
	}
	if err := lab.Stop(ctx, "gw"); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, func() error { // sooner than the lease of ten minutes ends
		if rules := mustRun(t, lab, "home", "nft", "list", "ruleset"); strings.Contains(rules, "17946") {
			return errors.New("the router still forwards:\n" + rules)
		}
		return nil
	})
}
