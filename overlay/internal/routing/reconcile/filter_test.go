package reconcile

import (
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// No other gateway has answered, so the mesh has no route, and the tunnel has its own route to site two.
func TestRulesForSitesApplyToAHostTunnel(t *testing.T) {
	const one, two, three, stranger = "10.1.0.5", "10.2.0.5", "10.3.0.5", "10.8.0.2"
	for _, tt := range []struct {
		acl, from, to string
		allowed       bool
	}{
		{"deny from site:one to site:two", one, two, false},
		{"deny from site:one to site:two", one, three, true},
		{"deny from site:one to site:two", three, two, true},
		{"deny from site:one to site:two", stranger, two, false},
		{"deny from site:two to site:one", two, one, false},
		{"deny from site:two to site:three", two, three, false},
		{"deny from any to site:one", one, two, true},
		{"allow from site:one to site:two\ndeny from any to any", one, two, true},
		{"allow from site:one to any\ndeny from any to any", two, one, false},
		{"allow from site:one to any\ndeny from any to any", two, three, false},
		{"deny from any to any", stranger, one, false},
	} {
		f := newFixture(t)
		f.Add(f.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record())
		f.c.attachments = []site.Attachment{{Interface: "vtun2", HostTunnel: &site.HostTunnel{
			Addresses: []netip.Prefix{netip.MustParsePrefix("10.8.0.1/24")},
			Routes:    []site.TunnelRoute{{Prefix: netip.MustParsePrefix("10.2.0.0/16")}},
		}}}
		signed := trust.Policy{Delegation: f.CA.Delegation, Time: time.Now(), By: "gw-one", Text: tt.acl + "\n"}
		if err := f.Policies.Offer(statetest.Must(signed.Sign(f.Self.Mesh, f.CA.Issuing))); err != nil {
			t.Fatal(err)
		}
		f.mustApply(t)
		filter := f.host.got.Filter
		flow := policy.Flow{From: netip.MustParseAddr(tt.from), To: netip.MustParseAddr(tt.to)}
		if allowed := !filter.Denies() || filter.Inside().Match(flow).Allow; allowed != tt.allowed {
			t.Errorf("%+v: allowed is %v", tt, allowed)
		}
	}
}
