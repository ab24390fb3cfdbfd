package inventory

import (
	"strings"
	"testing"
)

func TestSiteOpensOnlyItsOwnLANsToTenants(t *testing.T) {
	for prefix, valid := range map[string]bool{
		"192.168.10.0/24": true, "192.168.10.7/32": true, "192.168.20.7/32": false, "192.168.0.0/16": false, "0.0.0.0/0": false, "fd00::/64": false,
	} {
		inv, err := Parse("f.yaml", []byte(`cluster: {name: planet, testbed: true}
sites:
  - {name: a, mesh: none, prefixes: [192.168.10.0/24], tenantPrefixes: ["`+prefix+`"], tenantInternet: true}
  - {name: b, mesh: none, prefixes: [192.168.20.0/24]}
hosts: [{name: cp, site: a, nodeIP: 192.168.10.1, roles: [control-plane, worker]}]
`))
		switch {
		case valid && (err != nil || inv.Sites[0].TenantPrefixes[0].String() != prefix || !inv.Sites[0].TenantInternet):
			t.Errorf("%s: got %+v, %v", prefix, inv, err)
		case !valid && (err == nil || !strings.HasPrefix(err.Error(), "f.yaml:3: sites[0].tenantPrefixes[0]: ")):
			t.Errorf("%s: got %v, want an error about that field", prefix, err)
		}
	}
}
