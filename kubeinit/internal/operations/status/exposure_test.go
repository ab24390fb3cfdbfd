package status

import (
	"fmt"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

func TestOpenPortsAreNamedWithTheLineThatClosesThem(t *testing.T) {
	inv, err := inventory.Parse("cluster.yaml", []byte(`cluster: {name: lab, externalNames: [203.0.113.1]}
sites: [{name: a, mesh: node}]
hosts: [{name: m1, site: a, nodeIP: 10.77.0.1, roles: [control-plane, worker], ssh: {address: 203.0.113.1}}]`))
	if err != nil {
		t.Fatal(err)
	}
	api := inventory.Exposure{inventory.ExposeAPI}
	for name, tt := range map[string]struct {
		decided      inventory.Exposure
		output, want string
	}{
		"older cluster":   {nil, "joined\n", `warning add the line "expose: [api]"`},
		"flushed ruleset": {api, "joined\n", "fault kubeinit apply"},
		"closed":          {api, "joined\nfilter drop comment \"kubelet\"\nfilter drop comment \"nodePorts\"\n", ""},
		"not installed":   {api, "", ""},
	} {
		k := &checker{Config: Config{File: "cluster.yaml", Inventory: inv, Decisions: &plan.Decisions{Exposed: tt.decided}}}
		k.checkExposure(map[string]string{"m1": tt.output})
		got := ""
		for _, f := range k.findings {
			got = fmt.Sprint(f.Severity, " ", f.Fix)
			if !strings.Contains(f.Text, "(TCP 10250) on m1") || strings.Contains(f.Text, "6443") {
				t.Errorf("%s: got %q, want the kubelet and not the API", name, f.Text)
			}
		}
		if !strings.HasPrefix(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
