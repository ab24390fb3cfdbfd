package overlay

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// All four announce one prefix. The third has no grant for it, the fourth a later one, in another site.
func TestOnlyWhoStandsByMaySendFromAPrefix(t *testing.T) {
	lan := netip.MustParsePrefix("10.1.0.0/24")
	in := engine.Inputs{Site: "here", Proven: make(map[GatewayID]bool)}
	for i, site := range []string{"there", "there", "there", "yonder"} {
		a := engine.Announcement{
			ID: GatewayID{byte(i + 1)}, Name: "gw", Site: site, WireGuard: trust.ExchangeKey{byte(i + 1)}, Routes: []engine.AnnouncedRoute{{Prefix: lan}},
		}
		if i != 2 {
			a.Grants = []engine.Grant{{Prefix: lan, Claim: trust.Claim{Grant: uint64(i)}}}
		}
		in.Announcements, in.Proven[a.ID] = append(in.Announcements, a), true
	}
	if got := senders(engine.Compute(in)); len(got) != 1 || !slices.Equal(got[lan], []trust.ExchangeKey{{1}, {2}}) {
		t.Errorf("senders: %v", got)
	}

	var ds drains
	now := time.Now()
	for _, step := range []struct {
		name     string
		after    time.Duration
		gateway  int
		priority uint16
		want     int
	}{
		{"nobody is drained", 0, 0, 0, 0},
		{"one without the grant says it is", 0, 2, drainedPriority, 0},
		{"one of another site says it is", 0, 3, drainedPriority, 0},
		{"the carrier is drained", 0, 0, drainedPriority, 2},
		{"undone", time.Hour, 0, 0, 2},
		{"within the grace", drainGrace - 1, 0, 0, 2},
		{"after it", 1, 0, 0, 0},
	} {
		now = now.Add(step.after)
		in.Announcements[step.gateway].Routes[0].Priority = step.priority
		if got := ds.senders(in, engine.Compute(in), now); len(got[lan]) != step.want {
			t.Errorf("%s: %v, want %d senders", step.name, got, step.want)
		}
	}
}
