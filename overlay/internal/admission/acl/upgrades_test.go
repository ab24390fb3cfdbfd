package acl

import (
	"slices"
	"strings"
	"testing"
)

func TestOneWarningNamesTheGatewaysToUpgrade(t *testing.T) {
	if got := (upgrades{revokedKeys: true}).warning(); got != nil {
		t.Errorf("without old gateways: got %q, want no warning", got)
	}
	const keys, imports, strict = "revoked issuing key", "ignore issuers and imports", "may affect gw-a"
	for name, tt := range map[string]struct {
		upgrades
		want []string
	}{
		"own gateway":          {upgrades{all: "gw-a", own: "gw-a"}, []string{imports}},
		"another organisation": {upgrades{all: "gw-b", revokedKeys: true}, []string{keys}},
		"every reason": {
			upgrades{all: "gw-a, gw-b", own: "gw-a", mayRefuse: "gw-a", revokedKeys: true}, []string{keys, imports, strict},
		},
	} {
		got := tt.warning()
		if len(got) != 1 || !strings.Contains(got[0], "need an upgrade: "+tt.all+";") {
			t.Fatalf("%s: got %q, want one warning that names %s", name, got, tt.all)
		}
		for _, effect := range []string{keys, imports, strict} {
			if strings.Contains(got[0], effect) != slices.Contains(tt.want, effect) {
				t.Errorf("%s: got %q, want only the effects %q", name, got[0], tt.want)
			}
		}
	}
}
