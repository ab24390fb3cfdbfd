package steps

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// podnetFile returns the content of a file of a node's pod network.
func podnetFile(t *testing.T, inv *inventory.Inventory, d plan.Decisions, node, path string) string {
	t.Helper()
	files, err := podnet.Files(podnet.NetworkOf(inv, d), node)
	for _, f := range files {
		if f.Path == path {
			return string(f.Data)
		}
	}
	t.Fatalf("no %s: %v", path, err)
	return ""
}

// The site has the pair of docs/keepalived.md: the gateways .2 and .3, and the virtual address .1.
func TestNodesDoNotDependOnOneGatewayOfAPair(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) {
		i.Host("gw20").NodeIP = netip.MustParseAddr("192.168.20.2")
		standby := *i.Host("gw20")
		standby.Name, standby.NodeIP = "gw20b", netip.MustParseAddr("192.168.20.3")
		i.Hosts = append(i.Hosts, standby)
		site := i.Site("site20")
		site.Gateways, site.NextHop = []string{"gw20", "gw20b"}, netip.MustParseAddr("192.168.20.1")
	})
	d := in.Decisions
	pods := d.NodeRanges["node02"].Addr().As4()
	pods[2]++
	d.Lent = map[string]plan.LentNode{"lab7": {Site: "site20", Address: netip.MustParseAddr("192.168.20.77"), Pods: netip.PrefixFrom(netip.AddrFrom4(pods), 24)}}
	lent := lent.NewConfig(in.Inventory, d, "lab7")
	for _, routes := range []string{
		podnetFile(t, in.Inventory, d, "node01", podnet.RoutesFile), podnetFile(t, &lent.Inventory, lent.Decisions, "lab7", podnet.RoutesFile),
	} {
		if !strings.Contains(routes, "192.168.10.0/24 via 192.168.20.1 ") || strings.Contains(routes, "via 192.168.20.2 ") {
			t.Errorf("the routes depend on one gateway:\n%s", routes)
		}
	}
}

func TestPodsAreMasqueradedOnlyTowardsLANsWithAnotherRouter(t *testing.T) {
	inv := newInput(t, nil).Inventory
	seen := plan.Observed{Hosts: map[string]plan.HostFacts{}, Offered: "1.34.4"}
	for _, h := range inv.Hosts {
		router := inv.Host(inv.Site(h.Site).Gateways[0]).NodeIP
		if h.Is(inventory.Gateway) {
			router = netip.MustParseAddr("203.0.113.1")
		} else if h.Site == "site20" {
			router = netip.MustParseAddr("192.168.20.254")
		}
		seen.Hosts[h.Name] = plan.HostFacts{Routers: []netip.Addr{router}}
	}
	first, _ := plan.Decide(inv, seen, nil, plan.Options{})
	for _, name := range []string{"node01", "node02", "node03", "node04", "gw30"} { // a run with --limit
		delete(seen.Hosts, name)
	}
	second, _ := plan.Decide(inv, seen, &first, plan.Options{})
	for _, d := range []plan.Decisions{first, second} {
		d.MTU = 1420
		for node, want := range map[string]string{
			"node01": "192.168.10.0/24, 192.168.20.101/32, 192.168.20.102/32, 192.168.30.0/24 } masquerade",
			"node03": "192.168.10.0/24, 192.168.30.0/24 } masquerade",
		} {
			if table := podnetFile(t, inv, d, node, podnet.TableFile); !strings.Contains(table, want) {
				t.Errorf("%s: want %q in\n%s", node, want, table)
			}
		}
	}
}
