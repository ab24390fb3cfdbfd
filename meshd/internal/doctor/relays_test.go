package doctor

import (
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func TestSingleRelayIsNotedFromThreeSitesOn(t *testing.T) {
	for name, c := range map[string]struct {
		peers []overlay.PeerStatus
		want  int
	}{
		"two sites":        {[]overlay.PeerStatus{{Site: "b"}}, 0},
		"three sites":      {[]overlay.PeerStatus{{Site: "b"}, {Site: "c"}}, 1},
		"a second relay":   {[]overlay.PeerStatus{{Site: "b"}, {Site: "c", Relays: true}}, 0},
		"that was revoked": {[]overlay.PeerStatus{{Site: "b"}, {Site: "c"}, {Site: "d", Relays: true, State: overlay.PeerRevoked}}, 1},
	} {
		if got := ofRelays(ctl.Status{Status: overlay.Status{Self: overlay.SelfStatus{Site: "a", Relays: true}, Peers: c.peers}}); len(got) != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
