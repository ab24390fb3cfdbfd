package command

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/doctor"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestPathReasonsForPeople(t *testing.T) {
	var out strings.Builder
	printPathReasons(&out, []core.PeerStatus{
		{Gateway: "gw-a", PathReason: core.PathLatency},
		{Gateway: "gw-b", PathReason: core.PathPinned},
		{Gateway: "gw-c", PathReason: core.PathDirect},
		{Gateway: "gw-d", PathReason: core.PathLoss},
		{Gateway: "gw-e", PathReason: core.PathPinned},
		{Gateway: "gw-f", PathReason: core.PathBlocked},
		{Gateway: "gw-g", PathReason: core.PathNoDirectPath},
	})
	const want = "path pinned by the configuration: gw-b, gw-e\npath chosen for less packet loss: gw-d\npath chosen for lower latency: gw-a\n"
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", &out, want)
	}
}

func TestNextStepNamesTheRuleIfAllMissingPeersArePinned(t *testing.T) {
	var s ctl.Status
	s.Time = s.Self.Started.Add(time.Hour)
	s.Peers = []core.PeerStatus{{State: core.PeerUnreachable, PathReason: core.PathPinned}}
	if next := nextStep(s); !strings.Contains(next, `"paths:"`) {
		t.Errorf("for a pinned peer: %s", next)
	}
	s.Peers = append(s.Peers, core.PeerStatus{State: core.PeerUnreachable})
	if next := nextStep(s); !strings.Contains(next, "firewall") {
		t.Errorf("with another missing peer: %s", next)
	}
}

func TestNextStepIsTheFixOfWhatKeepsTLSFromWorking(t *testing.T) {
	for _, cause := range []check.Check{check.HTTPProxy, check.RelayAddress} {
		var s ctl.Status
		s.Time = s.Self.Started.Add(time.Hour)
		s.Peers = []core.PeerStatus{{State: core.PeerKnown}}
		s.Findings = []core.Finding{{Check: cause, Fix: "the fix"}}
		if next := nextStep(s); next != "the fix" {
			t.Errorf("%s: %s", cause, next)
		}
		if fix := doctor.OfStatus(s)[0].Fix; !strings.Contains(fix, cause.String()) {
			t.Errorf("%s: the fix for the missing peer is %q", cause, fix)
		}
	}
}
