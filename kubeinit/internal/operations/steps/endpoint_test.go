package steps

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/apiproxy"
)

func TestEveryProxyKnowsTheInventoryAndNodesLearnMore(t *testing.T) {
	in := newInput(t, func(inv *inventory.Inventory) { inv.Cluster.Endpoint = inventory.EndpointProxy })
	learns := map[string]bool{}
	configs := 0
	for _, s := range mustAll(t, in) {
		learns[s.Host] = learns[s.Host] || strings.HasSuffix(s.ID, "/learn")
		if !strings.HasSuffix(s.ID, "/apiproxy.json") {
			continue
		}
		configs++
		c, err := apiproxy.ParseConfig(s.Action.(interface{ Unwrap() phase.Action }).Unwrap().(action.File).Content)
		if err != nil || len(c.Upstreams) != 3 {
			t.Errorf("%s: %d API servers, %v", s.Host, len(c.Upstreams), err)
		}
		node := in.Inventory.Host(s.Host).IsNode()
		if (c.Identity != "") != node || node && c.Endpoint != "api.planet:7443" {
			t.Errorf("%s is a node: %v; endpoint %q, identity %q", s.Host, node, c.Endpoint, c.Identity)
		}
	}
	if configs != 8 {
		t.Errorf("%d proxies, want 8", configs)
	}
	for name, does := range learns {
		if h := in.Inventory.Host(name); does != h.IsNode() {
			t.Errorf("%s learns: %v", name, does)
		}
	}
}
