package overlay

import (
	"net/netip"
	"slices"
	"testing"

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
}
