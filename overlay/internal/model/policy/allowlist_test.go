package policy

import (
	"fmt"
	"strings"
	"testing"
)

func TestAllowRuleThatChangesNothingIsRefused(t *testing.T) {
	const inbound, outbound, dns = `"deny from any to any"`, `"outbound deny from any to any"`, `"deny from any to dns"`
	for _, tt := range []struct {
		text        string
		alone, open bool // the mesh has no other organisation; the default is allow
		want        string
	}{
		{text: "allow from site:s1 to site:s0 tcp 443", want: inbound},
		{text: "allow from 10.0.1.0/24 to any", want: inbound},
		{text: "allow from site:s1 to any tcp 443\ndeny from any to any udp", want: inbound},
		{text: "allow from site:s1 to any\ndeny from site:s0 to any", want: inbound},
		{text: "deny from any to any tcp 22\nallow from site:s1 to any", want: inbound},
		{text: "deny from site:s1 to any\nallow from site:s1 to site:s0 tcp 443", want: "line 1 comes first"},
		{text: "allow from any to any tcp 443", alone: true, want: inbound},
		{text: "allow from org:eth to any", open: true, want: inbound},
		{text: "outbound allow from any to org:eth\ndeny from any to any", want: outbound},
		{text: "allow from site:s1 to dns", want: dns},
		{text: "allow from site:s1 to site:s0 tcp 443\ndeny from any to any"},
		{text: "allow from site:s1 to site:s0 tcp 443\nallow from org:uni to any"},
		{text: "allow from 10.0.1.7 to any\ndeny from site:s1 to any tcp 22"},
		{text: "allow from any to any", alone: true},
		{text: "allow from any to any tcp 443"},
		{text: "allow from org:eth to any"},
		{text: "allow from org:later to any", alone: true},
		{text: "group both = site:s1, org:eth\nallow from group:both to any"},
		{text: "allow from org:eth to dns", open: true},
		{text: "outbound allow from any to org:eth\noutbound deny from any to any"},
	} {
		mesh := Mesh{Organisation: "uni", Members: threeSites()}
		if tt.alone {
			mesh.Members = mesh.Members[:2]
		}
		mesh.Members[0].Default = (&Boundary{Deny: !tt.open}).Rules("uni")
		err := mustParse(t, tt.text).CheckAllowRules(mesh)
		if (err == nil) != (tt.want == "") || !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%+v: %v", tt, err)
		}
	}
}

func TestRuleForAnOrganisationWithoutImportsGetsTheEntries(t *testing.T) {
	mesh := Mesh{Organisation: "uni", Members: threeSites()}
	rules := mustParse(t, "allow from org:eth to any").Rules
	got := mesh.MissingImports(rules, Closed().Imports)
	if len(got) != 1 || !strings.HasSuffix(got[0], ": {prefix: 10.0.2.0/24, from: eth}") {
		t.Errorf("warnings %q", got)
	}
	if got := mesh.MissingImports(rules, mesh.ImportsOf("eth")); got != nil {
		t.Errorf("with the entries: %q", got)
	}
}
