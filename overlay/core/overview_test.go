package core_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestWarningsOfAGatewayAreSeenInItsOrganisationOnly(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		kyoto := w.letKyotoIn()
		var warning atomic.Value
		warning.Store(check.ForeignFirewall)
		w.meshes[1].ShareFindings(func() []core.Finding {
			return []core.Finding{{Check: warning.Load().(check.Check), Cause: "drops", Command: "reboot"}}
		})
		w.until(time.Minute, "the founder sees a warning", func() bool { return peerStatus(w.meshes[0], "gw-site1").HasWarnings })
		got := w.meshes[0].PeerFindings(t.Context())
		if len(got) != 1 || len(got[0].Findings) != 1 || got[0].Findings[0] != (core.Finding{Check: check.ForeignFirewall, Cause: "drops"}) {
			t.Errorf("got %+v", got)
		}
		if all := w.meshes[kyoto].AllFindings(t.Context()); len(all) != 1 || peerStatus(w.meshes[kyoto], "gw-site1").HasWarnings {
			t.Errorf("another organisation sees %+v", all)
		}
		warning.Store(check.PeerDown)
		w.until(time.Minute, "a warning about a peer does not count", func() bool { return !peerStatus(w.meshes[0], "gw-site1").HasWarnings })
		w.must(w.meshes[2].Close())
		if g := w.meshes[0].AllFindings(t.Context())[2]; !g.Down || g.Unknown != "it does not answer" {
			t.Errorf("a gateway that has just stopped: %+v", g)
		}
		w.until(time.Minute, "a stopped gateway is down", func() bool { return w.meshes[0].AllFindings(t.Context())[2].Down })
	})
}
