package engine

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestImportFilterDecidesByPrefixOrganisationAndRisk(t *testing.T) {
	founder, uni := gateway(1, "hq", "10.1.0.0/16", "198.51.100.0/24", "10.20.0.77/32"), gateway(2, "uni-a", "10.20.0.0/16")
	uni.Org = "uni"
	from := func(p, org string) meshtypes.Import { return meshtypes.Import{Prefix: prefix(p), From: org} }
	resolvers := []netip.Addr{netip.MustParseAddr("10.1.0.53")}
	for name, tt := range map[string]struct {
		filter    ImportFilter
		delegated bool
		want      string
	}{
		"default":                   {ImportFilter{Resolvers: resolvers}, true, "[10.1.0.0/16 10.20.0.0/16 198.51.100.0/24]"},
		"strict refuses public":     {ImportFilter{Strict: true}, true, "[10.1.0.0/16 10.20.0.0/16]"},
		"strict refuses a resolver": {ImportFilter{Strict: true, Resolvers: resolvers}, true, "[10.20.0.0/16]"},
		"an import from anywhere leaves out a resolver": {ImportFilter{
			Organisation: "own", Resolvers: resolvers, Declared: []meshtypes.Import{from("10.0.0.0/8", "")},
		}, true, "[10.20.0.0/16]"},
		"an import from its organisation is consent": {ImportFilter{
			Organisation: "own", Founder: "lab", Resolvers: resolvers, Declared: []meshtypes.Import{from("10.1.0.0/16", "lab")},
		}, true, "[10.1.0.0/16]"},
		"accept is consent": {ImportFilter{
			Strict: true, Resolvers: resolvers, Accept: []meshtypes.Import{from("10.1.0.0/16", ""), from("198.51.100.0/24", "")},
		}, true, "[10.1.0.0/16 198.51.100.0/24]"},
		"from the founder": {ImportFilter{
			Founder: "lab", Accept: []meshtypes.Import{from("10.1.0.0/16", "lab"), from("198.51.100.0/24", "uni")},
		}, true, "[10.1.0.0/16]"},
		"a better claim wins":            {ImportFilter{Accept: []meshtypes.Import{from("10.20.0.0/16", "")}}, false, "[10.20.0.77/32]"},
		"unless its owner is not listed": {ImportFilter{Accept: []meshtypes.Import{from("10.20.0.0/16", "uni")}}, false, "[10.20.0.0/16]"},
	} {
		uni.Grants[0].Claim.Delegated = tt.delegated
		in := observed(founder, uni)
		in.Imports = tt.filter
		if got := fmt.Sprint(Compute(in).Held); got != tt.want {
			t.Errorf("%s: imported %s, want %s", name, got, tt.want)
		}
	}
}

func TestRefusedRouteNamesTheListThatLacksIt(t *testing.T) {
	uni := gateway(2, "uni-a", "10.20.0.0/16")
	uni.Org = "uni"
	other := []meshtypes.Import{{Prefix: prefix("10.30.0.0/16")}}
	for want, filter := range map[string]ImportFilter{
		"add {prefix: 10.20.0.0/16, from: uni} to the imports": {Organisation: "own", Declared: other},
		`list it in "accept:"`:                                 {Organisation: "own", Accept: other},
	} {
		in := observed(uni)
		in.Imports = filter
		if refused := Compute(in).Refused; len(refused) != 1 || !strings.Contains(refused[0].ToImport, want) {
			t.Errorf("got %+v, want the fix %s", refused, want)
		}
	}
}
