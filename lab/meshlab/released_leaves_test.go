//go:build released

package meshlab_test

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// first runs this program, and old that of the last release. A leaf joins at the host gw-app, and has both as its home gateways.
func TestReleasedGatewaySharesAMeshWithLeaves(t *testing.T) {
	if err := netlab.Elevate(); err != nil {
		t.Fatal(err)
	}
	ctx, program := within(t, 2*time.Minute), os.Getenv("MESHD")
	lab, err := meshlab.StartInternet(ctx, program, meshlab.Site{Name: "first"}, meshlab.Site{Name: "old"}, meshlab.Site{Name: "app"})
	w := internet{lab, t}
	w.must(err)
	defer func() { w.must(w.Close()) }()
	var gateways []meshlab.Gateway
	for i, s := range w.Sites[:2] {
		gateways = append(gateways, meshlab.Gateway{Host: "gw-" + s.Name, Site: s.Name, Prefixes: []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.0.%d.0/24", i+1))}})
	}
	w.must(w.Up(ctx, "acme", gateways[:1]))
	ticket, err := w.Ticket(ctx, "gw-first", gateways[1])
	w.must(err)
	w.Use(os.Getenv("MESHD_RELEASED"))
	_, err = w.Join(ctx, "gw-old", ticket)
	w.must(err)
	w.must(w.Run(ctx, "gw-old"))
	w.Use(program)

	ticket, err = w.Ticket(ctx, "gw-first", meshlab.Gateway{Site: "app"}, "--leaf", "--uses", "unlimited", "--pool", "10.200.0.0/16")
	w.must(err)
	_, err = w.Join(ctx, "gw-app", ticket)
	w.must(err)
	w.must(w.World().Host("gw-app").WriteFile("/run/leaf.yaml", []byte("device: netstack\n"), 0o600))
	w.must(w.Run(ctx, "gw-app", "--config", "/run/leaf.yaml"))

	up := func(host string, want ...string) {
		t.Helper()
		w.must(meshlab.Await(ctx, func() error {
			s, err := w.Status(ctx, host)
			var got []string
			for _, p := range s.Peers {
				if got = append(got, p.Gateway); p.State != core.PeerUp {
					return fmt.Errorf("%s: %s is %s", host, p.Gateway, p.State)
				}
			}
			if slices.Sort(got); !slices.Equal(got, want) || len(s.Warnings) > 0 {
				return fmt.Errorf("%s has the peers %v, want %v; warnings %q: %w", host, got, want, s.Warnings, err)
			}
			return nil
		}))
	}
	up("gw-app", "gw-first", "gw-old")
	up("gw-old", "app-1", "gw-first")

	// Anti-entropy with the release goes on, and offers it no record that it would refuse.
	counters := func() map[string]uint64 {
		s, err := w.Status(ctx, "gw-old")
		w.must(err)
		return s.Counters
	}
	before := counters()["entropy.exchanges"]
	w.must(meshlab.Await(ctx, func() error {
		if counters()["entropy.exchanges"] < before+2 {
			return fmt.Errorf("no anti-entropy: %v", counters())
		}
		return nil
	}))
	for name, n := range counters() {
		if n > 0 && (name == "record.refused" || strings.HasPrefix(name, "introduction.re")) {
			t.Errorf("the release counts %d of %s", n, name)
		}
	}
}
