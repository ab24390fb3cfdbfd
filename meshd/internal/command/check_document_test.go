package command

import (
	"net/netip"
	"strings"
	"testing"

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
	if got := documentSteps(s, core.Policy{}, nil); got != nil {
		t.Errorf("a simple mesh has the steps %q", got)
	}
	onlyAllows := core.Policy{Text: "allow from site:a to any"}
	if got := documentSteps(s, onlyAllows, nil); len(got) != 1 || !strings.Contains(got[0], "denies nothing") {
		t.Errorf("an ACL without a deny rule has the steps %q", got)
	}
	full := core.Policy{Text: strings.Repeat("deny from any to any tcp 22\n", 2000)}
	if got := documentSteps(s, full, nil); len(got) != 1 || !strings.Contains(got[0], "shorten it by 2") {
		t.Errorf("an ACL of 2,000 rules has the steps %q", got)
	}
	s.Peers = []core.PeerStatus{{Gateway: "gw-uni", Site: "uni", Organisation: "uni"}}
	s.Routes = []core.RouteStatus{{Prefix: netip.MustParsePrefix("10.9.0.0/24"), Gateway: "gw-uni", Site: "uni"}}
	got := strings.Join(documentSteps(s, core.Policy{Signers: []string{"gw"}, DefaultDeny: true}, []string{"10.9.0.2"}), "\n")
	for _, want := range []string{"organisations (uni)", "meshd export", "to dns", "10.9.0.0/24 has a DNS server"} {
		if !strings.Contains(got, want) {
			t.Errorf("the steps lack %q:\n%s", want, got)
		}
	}
	s.Self.Organisation = "lab"
	s.Peers = append(s.Peers, core.PeerStatus{Organisation: "lab", Strict: true})
	got = strings.Join(documentSteps(s, core.Policy{}, nil), "\n")
	if !strings.Contains(got, "such a pool") || !strings.Contains(got, "strict gateways") {
		t.Errorf("the steps lack pools or strict gateways:\n%s", got)
	}
}
