package policy

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// meshWithExit makes zurich an exit, whose host has 203.0.113.5 and the further network 198.51.100.0/24.
func meshWithExit() Mesh {
	mesh := newMesh()
	mesh.Internet = site.Internet
	mesh.Members[0].NotInternet = site.Private
	mesh.Members[0].Closed = ClosedAtExit{
		Networks: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}, Public: []netip.Prefix{netip.MustParsePrefix("203.0.113.5/32")},
	}
	return mesh
}

func TestTestsMeetTheBuiltInRulesOfAnExit(t *testing.T) {
	for text, failure := range map[string]string{
		"test allow from site:lima to internet":            "",
		"test allow from site:lima to any":                 "",
		"test allow from site:lima to 198.51.100.7 tcp 22": RuleExitNetworks,
		"test deny from site:lima to 198.51.100.0/24":      "",
		"test allow from site:lima to 203.0.113.5 tcp 22":  RuleExitAddress,
		"test deny from site:lima to 203.0.113.5 tcp 22":   "so it is allowed", // it may be forwarded

		"allow from site:lima to 203.0.113.5 tcp 22\ntest allow from site:lima to 203.0.113.5 tcp 22": "",
	} {
		_, err := mustParse(t, text).Check(t.Context(), meshWithExit())
		if (err == nil) != (failure == "") || !strings.Contains(fmt.Sprint(err), failure) {
			t.Errorf("%q: got %v, want %q", text, err, failure)
		}
	}
}

func TestPlanMeetsTheBuiltInRulesOfAnExit(t *testing.T) {
	for rule, want := range map[string]string{
		"allow from 10.2.0.0/24 to 203.0.113.5 tcp 22": "zurich (203.0.113.5/32)",
		"deny from 10.2.0.0/24 to 198.51.100.0/24":     "",
	} {
		changes, _ := Diff(t.Context(), State{Mesh: meshWithExit()}, State{Mesh: meshWithExit(), Rules: mustParse(t, rule).Rules})
		var got string
		for _, c := range changes {
			got += c.To
		}
		if got != want {
			t.Errorf("%q changes %+v, want %q", rule, changes, want)
		}
	}
}
