//go:build integration

package meshlab_test

import (
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
)

// How long each takes is measured by make bench-failover.
func TestTransferSurvivesEveryFault(t *testing.T) {
	t.Parallel()
	for _, m := range meshlab.Faults() {
		t.Run(m.Name, func(t *testing.T) {
			t.Parallel()
			ctx := within(t, testLimit)
			w := newInternet(ctx, t, meshd, m.Sites...)
			gap, err := m.Measure(ctx, w.Internet, 0)
			w.must(err)
			t.Logf("gap of %v", gap)
		})
	}
}

func TestDrainBehindKeepalivedLosesNothing(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	if page, err := os.ReadFile("../../docs/keepalived.md"); err != nil || !strings.Contains(string(page), meshlab.Keepalived) {
		t.Errorf("docs/keepalived.md does not show keepalived.conf: %v", err)
	}
	ctx := within(t, testLimit)
	w := newInternet(ctx, t, meshd, meshlab.Site{Name: "a", Args: []string{"--datapath", "userspace"}}, meshlab.Site{Name: "b", Pair: true})
	refuses := func(host, command, want string) {
		t.Helper()
		// meshd health gives up before keepalived does, so a busy machine may give no answer. The first answer counts.
		var err error
		testwait.True(t, "meshd answers", func() bool {
			_, err = w.Meshd(ctx, host, command)
			return err == nil || !strings.Contains(err.Error(), "meshd does not answer")
		})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("meshd %s on %s: %v, want %q", command, host, err, want)
		}
	}
	refuses("gw-a", "drain", "no other gateway of this site can take over [10.0.1.0/24]")
	host := w.drains(ctx)
	w.losesNothing(ctx, "start and undo", func() {
		w.must(w.Run(ctx, host))
		refuses(host, "health", "drained")
		_, err := w.Meshd(ctx, host, "drain", "--undo")
		w.must(err)
		for activeGateway := ""; activeGateway != host; {
			activeGateway, err = w.ActiveGateway(ctx, "b")
			w.must(err)
		}
	})
}

// The tunnel MTU on this link is below the minimum of IPv6, and lower still through a relay.
func TestLowMTULinkPassesIPv6AndRelayedTraffic(t *testing.T) {
	t.Parallel()
	ctx := within(t, testLimit)
	w := newInternet(ctx, t, meshd, meshlab.Site{Name: "relay"},
		meshlab.Site{Name: "a", NATs: meshlab.Symmetric}, meshlab.Site{Name: "b", NATs: meshlab.Symmetric})
	w.copies(ctx, "a", "b")
	w.must(w.World().Host("b-nat0").SetLink(ctx, "wan0", lowMTU, lowMTU))
	w.copies(ctx, "a", "b")
	w.copiesOverIPv6(ctx, "a")
	w.copiesOverIPv6(ctx, "relay")
	if peer, err := w.Peer(ctx, "a", "b"); err != nil || peer.MTU != 1120 {
		t.Errorf("MTU %d, want 1120: %v", peer.MTU, err)
	}
}
