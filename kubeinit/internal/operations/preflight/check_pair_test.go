package preflight

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
)

func TestNextHopMustLeadToTheActiveGateway(t *testing.T) {
	virtual := facts.Address{Interface: "eth0", Prefix: netip.MustParsePrefix("192.168.20.4/24")}
	for name, tt := range map[string]struct {
		change func(active, standby, node *facts.Facts)
		want   string
	}{
		"healthy": {func(_, _, _ *facts.Facts) {}, ""},
		"typo":    {func(active, _, _ *facts.Facts) { active.Addresses = active.Addresses[1:] }, "next-hop"},
		"a router": {func(active, _, node *facts.Facts) {
			active.Addresses, node.Routes = active.Addresses[1:], append(node.Routes, facts.Route{Prefix: netip.MustParsePrefix("192.168.10.0/24"), Via: virtual.Prefix.Addr()})
		}, ""},
		"on the standby": {func(active, standby, _ *facts.Facts) {
			active.Mesh.Standby, standby.Mesh.Standby = standby.Mesh.Standby, nil
		}, "next-hop"},
		"keepalived stopped": {func(_, standby, _ *facts.Facts) { standby.Keepalived = false }, "standby-without-vrrp"},
	} {
		inv := preflighttest.Inventory()
		site := inv.Site("s20")
		site.Gateways, site.NextHop = append(site.Gateways, "gw20b"), virtual.Prefix.Addr()
		inv.Hosts = append(inv.Hosts, inventory.Host{Name: "gw20b", Site: "s20", NodeIP: netip.MustParseAddr("192.168.20.3"), Roles: []inventory.Role{inventory.Gateway}})
		r := cleanReport(inv)
		active, standby := r.Host("gw20").Facts, r.Host("gw20b").Facts
		active.Addresses, active.Keepalived = slices.Insert(active.Addresses, 0, virtual), true
		standby.Mesh.Standby, standby.Keepalived = site.Prefixes, true
		tt.change(active, standby, r.Host("node01").Facts)
		var ids []string
		for _, f := range Findings(r, inv) {
			ids = append(ids, f.ID.String())
		}
		if got := strings.Join(ids, " "); got != tt.want {
			t.Errorf("%s: %q, want %q", name, got, tt.want)
		}
	}
}
