package doctor

import (
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestSingleRelayIsNotedFromThreeSitesOn(t *testing.T) {
	for name, c := range map[string]struct {
		peers []core.PeerStatus
		want  int
	}{
		"two sites":        {[]core.PeerStatus{{Site: "b"}}, 0},
		"three sites":      {[]core.PeerStatus{{Site: "b"}, {Site: "c"}}, 1},
		"a second relay":   {[]core.PeerStatus{{Site: "b"}, {Site: "c", Relays: true}}, 0},
		"that was revoked": {[]core.PeerStatus{{Site: "b"}, {Site: "c"}, {Site: "d", Relays: true, State: core.PeerRevoked}}, 1},
	} {
		if _, got := ofRelays(ctl.Status{Status: core.Status{Self: core.SelfStatus{Site: "a", Relays: true},
			Peers: c.peers}}); len(got) != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestOnlyRelayInUseIsAWarningAndNoRelayIsANote(t *testing.T) {
	s := ctl.Status{Status: core.Status{Time: time.Now(),
		Peers: []core.PeerStatus{{Site: "b", Relays: true}, {Site: "c", State: core.PeerUp, Relayed: true}}}}
	if warnings, notes := ofRelays(s); len(warnings) != 1 || warnings[0].Note || len(notes) != 0 {
		t.Errorf("a relay in use: %v and %v", warnings, notes)
	}
	s.Peers[0].Relays = false
	if warnings, notes := ofRelays(s); len(warnings) != 0 || len(notes) != 1 || notes[0].Check != check.NoRelay {
		t.Errorf("no relay: %v and %v", warnings, notes)
	}
}
