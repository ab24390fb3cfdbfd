package announce

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestLearnedRoutesFitIntoARecord(t *testing.T) {
	granted := []netip.Prefix{netip.MustParsePrefix("10.30.0.0/16"), netip.MustParsePrefix("10.40.0.0/16")}
	for _, tt := range []struct {
		configured string
		hosts      int
		want       string
	}{
		{"10.30.0.0/32", 0, "[] false"},
		{"10.30.0.0/32", 3, "[10.30.0.1/32 10.30.0.2/32] false"},
		{"10.30.0.0/32", record.MaxRoutes + 1, "[10.30.0.0/16] true"},
		{"10.30.0.0/24", 257, "[10.30.1.0/32] false"},
		{"10.30.0.0/17", maxLearned + 1, "[10.30.0.0/16] true"},
		{"10.30.0.0/16", maxLearned + 1, "[] false"},
	} {
		prefixes, summarised := learnable(granted, []meshtypes.Route{
			{Prefix: netip.MustParsePrefix(tt.configured)},
		}, func(p netip.Prefix, limit int) (found []netip.Prefix) {
			for a := p.Addr(); p == granted[0] && len(found) < min(tt.hosts, limit); a = a.Next() {
				found = append(found, netip.PrefixFrom(a, 32))
			}
			return found
		})
		if got := fmt.Sprint(prefixes, summarised); got != tt.want {
			t.Errorf("%+v: got %s", tt, got)
		}
	}
}
