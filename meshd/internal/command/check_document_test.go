package command

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestCheckRefusesALocalRuleThatOverridesTheSignedACL(t *testing.T) {
	const allow, deny = "gw-lima: local rule 1: allow from any to any tcp 22", "local rule 1: deny from any to any"
	for _, tt := range []struct {
		policy  core.Policy
		local   string
		refused bool
	}{
		{core.Policy{Text: "deny from any to any"}, allow, true},
		{core.Policy{Text: "deny from any to any", Signers: []string{"gw"}}, allow, false},
		{core.Policy{Text: "# deny nothing"}, allow, false},
		{core.Policy{Text: "deny from any to any"}, deny, false},
	} {
		if err := checkLocalAllowRules(tt.policy, []string{tt.local}); (err != nil) != tt.refused {
			t.Errorf("%+v: %v", tt, err)
		}
	}
}

func TestCheckNamesTheStepsForAClosedOrganisation(t *testing.T) {
	var s ctl.Status
	s.Self.Issuer = true
	if got := documentSteps(s, core.Policy{}); got != nil {
		t.Errorf("a simple mesh has the steps %q", got)
	}
	onlyAllows := core.Policy{Text: "allow from site:a to any"}
	if got := documentSteps(s, onlyAllows); len(got) != 1 || !strings.Contains(got[0], "denies nothing") {
		t.Errorf("an ACL without a deny rule has the steps %q", got)
	}
	full := core.Policy{Text: strings.Repeat("deny from any to any tcp 22\n", 2000)}
	if got := documentSteps(s, full); len(got) != 1 || !strings.Contains(got[0], "shorten it by 2") {
		t.Errorf("an ACL of 2,000 rules has the steps %q", got)
	}
	s.Peers = []core.PeerStatus{{Gateway: "gw-uni", Site: "uni", Organisation: "uni"}}
	got := strings.Join(documentSteps(s, core.Policy{Signers: []string{"gw"}, DefaultDeny: true}), "\n")
	for _, want := range []string{"organisations (uni)", "meshd export", "to dns"} {
		if !strings.Contains(got, want) {
			t.Errorf("the steps lack %q:\n%s", want, got)
		}
	}
	s.Self.Organisation = "lab"
	s.Peers = append(s.Peers, core.PeerStatus{Organisation: "lab", Strict: true})
	got = strings.Join(documentSteps(s, core.Policy{}), "\n")
	if !strings.Contains(got, "such a pool") || !strings.Contains(got, "strict gateways") {
		t.Errorf("the steps lack pools or strict gateways:\n%s", got)
	}
}

func TestCheckRefusesToEndTheRouteToADNSServer(t *testing.T) {
	prefix := netip.MustParsePrefix("10.9.0.0/24")
	var s ctl.Status
	s.Mesh.Name = "acme"
	s.Self.Organisation = "uni"
	s.Peers = []core.PeerStatus{{Gateway: "gw-hq", Site: "hq"}}
	s.Routes = []core.RouteStatus{{Prefix: prefix, Gateway: "gw-hq", Site: "hq"}}
	const wide = `{"imports": [{"prefix": "10.0.0.0/8"}]}`
	for name, tt := range map[string]struct {
		document, resolver string
		accept             []core.Import
		refused            bool
	}{
		"entry without from":   {wide, "10.9.0.2", nil, true},
		"no issuer":            {"", "10.9.0.2", nil, true},
		"entry with from":      {`{"imports": [{"prefix": "10.0.0.0/8", "from": "acme"}]}`, "10.9.0.2", nil, false},
		"imports of all":       {`{"imports": null}`, "10.9.0.2", nil, false},
		"server outside route": {wide, "10.8.0.2", nil, false},
		"accept list":          {wide, "10.9.0.2", []core.Import{{Prefix: prefix}}, false},
	} {
		client := ctl.NewClient(serveSocket(t, func(w http.ResponseWriter, _ *http.Request) {
			if tt.document == "" {
				w.WriteHeader(http.StatusForbidden)
			}
			fmt.Fprint(w, tt.document)
		}))
		c := conf.Default()
		c.Imports = tt.accept
		err := checkResolverImports(t.Context(), client, s, c, []netip.Addr{netip.MustParseAddr(tt.resolver)})
		if (err != nil) != tt.refused || err != nil && !strings.Contains(err.Error(), "{prefix: 10.9.0.0/24, from: acme}") {
			t.Errorf("%s: got %v, want an error with the entry: %t", name, err, tt.refused)
		}
	}
}
