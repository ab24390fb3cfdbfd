package command

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func TestStatusSuggestsARecoveryOnlyAfterIssuersHadTimeToAnswer(t *testing.T) {
	var s ctl.Status
	s.Self.Gateway, s.Self.Issuers, s.Self.Started = "gw-kyoto", []string{"gw-zurich"}, time.Unix(1e9, 0)
	for uptime, want := range map[time.Duration]bool{time.Second: false, time.Minute: true} {
		s.Time = s.Self.Started.Add(uptime)
		if got := issuerSummary(s); strings.Contains(got, "meshd recover") != want || !strings.Contains(got, "gw-zurich") {
			t.Errorf("%v after the start: %q", uptime, got)
		}
	}
}
