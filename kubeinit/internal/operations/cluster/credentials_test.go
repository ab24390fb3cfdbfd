package cluster

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestWarningOfAClosedAPIFollowsTheDecisions(t *testing.T) {
	const outside = "203.0.113.7"
	for _, tt := range []struct {
		name, server    string
		listed, decided inventory.Exposure
		want            string
	}{
		{name: "closed by default", server: outside, decided: inventory.Exposure{}, want: "only in the mesh"},
		{
			name: "key not applied yet", server: outside, want: "only in the mesh",
			listed: inventory.Exposure{inventory.ExposeAPI}, decided: inventory.Exposure{},
		},
		{name: "exposed", server: outside, decided: inventory.Exposure{inventory.ExposeAPI}},
		{name: "no filter", server: outside},
		{name: "address in the mesh", server: "192.168.10.101", want: "only in the mesh"},
		{name: "the cluster's endpoint", want: "only on the nodes"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := kubetest.Reference(t, nil)
			c.Inventory.Site("site10").Mesh = inventory.MeshNode
			c.Inventory.Cluster.Expose, c.Decisions.Exposed = tt.listed, tt.decided
			text, err := c.Decisions.Encode()
			if err != nil {
				t.Fatal(err)
			}
			if err := c.Hosts["master01"].WriteFile(t.Context(), kube.DecisionsFile, text, 0o600); err != nil {
				t.Fatal(err)
			}
			var got string
			s := &session{inv: c.Inventory, hosts: c.Hosts, warn: func(text string) { got += text }}
			s.warnOfClosedAPI(t.Context(), tt.server)
			if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
				t.Errorf("warning %q, want %q", got, tt.want)
			}
		})
	}
}
