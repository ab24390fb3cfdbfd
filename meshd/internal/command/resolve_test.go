package command

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestResolverTakesSitesAndGateways(t *testing.T) {
	r := resolver{known: []core.PeerStatus{
		{Gateway: "a1", Site: "a", ID: "1"},
		{Gateway: "a2", Site: "a", ID: "2"},
		{Gateway: "a1", Site: "x-lab", ID: "3", Organisation: "x"},
		{Gateway: "b1", Site: "b", ID: "4"},
		{Gateway: "b", Site: "c", ID: "5"},
		{Gateway: "gw", Site: "x-main", ID: "6", Organisation: "x"},
		{Gateway: "gw", Site: "y-main", ID: "7", Organisation: "y"},
	}}
	for name, want := range map[string]string{"a": "a1 a2", "a2": "a2", "b": "b", "c": "b", "x-lab": "3", "typo": "typo"} {
		if got := strings.Join(r.gateways(name), " "); got != want {
			t.Errorf("gateways(%q) = %q, want %q", name, got, want)
		}
	}
	for name, want := range map[string]string{"a1": "a", "3": "x-lab", "b": "b", "typo": "typo", "": "", "gw": ""} {
		if got, err := r.site(name); got != want || (err != nil) != (name == "gw") {
			t.Errorf("site(%q) = %q, %v; want %q", name, got, err, want)
		}
	}
}
