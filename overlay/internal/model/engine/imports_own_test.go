package engine

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestOwnPrefixesAreImportedOrUnreachable(t *testing.T) {
	public := netip.MustParsePrefix("198.51.100.0/31")
	other := netip.MustParsePrefix("10.0.0.0/8")
	ranges := []netip.Prefix{public}
	for _, tt := range []struct {
		name, from string
		filter     ImportFilter
		want       string // accepted and guarded
	}{
		{"strict", "uni", ImportFilter{Strict: true, Organisation: "uni", Ranges: ranges}, "[198.51.100.0/31] [198.51.100.0/31]"},
		{"not listed", "uni", ImportFilter{
			Accept: []meshtypes.Import{{Prefix: other}}, Organisation: "uni", Ranges: ranges,
		}, "[] [198.51.100.0/31]"},
		{"founder, with a resolver", "", ImportFilter{Strict: true, Ranges: ranges, Resolvers: []netip.Addr{public.Addr()}}, "[] [198.51.100.1/32]"},
		{"another organisation", "", ImportFilter{Strict: true, Organisation: "uni", Ranges: ranges}, "[] []"},
		{"outside the delegation", "uni", ImportFilter{Strict: true, Organisation: "uni", Ranges: []netip.Prefix{other}}, "[] []"},
	} {
		if got := fmt.Sprint(tt.filter.AppendAccepted(nil, tt.from, public), tt.filter.AppendGuarded(nil, tt.from, public)); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}
