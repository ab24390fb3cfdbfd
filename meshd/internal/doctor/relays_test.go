package doctor

import (
	"testing"
	"time"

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
		if _, got := ofRelays(ctl.Status{Status: overlay.Status{Self: overlay.SelfStatus{Site: "a", Relays: true}, Peers: c.peers}}); len(got) != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestOnlyRelayInUseIsAWarningAndNoRelayIsANote(t *testing.T) {
	s := ctl.Status{Status: overlay.Status{Time: time.Now(), Peers: []overlay.PeerStatus{{Site: "b", Relays: true}, {Site: "c", State: overlay.PeerUp, Relayed: true}}}}
	if warnings, notes := ofRelays(s); len(warnings) != 1 || warnings[0].Note || len(notes) != 0 {
		t.Errorf("a relay in use: %v and %v", warnings, notes)
	}
	s.Peers[0].Relays = false
	if warnings, notes := ofRelays(s); len(warnings) != 0 || len(notes) != 1 || notes[0].Check != "no-relay" {
		t.Errorf("no relay: %v and %v", warnings, notes)
	}
}
