package command

import (
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
)

func TestInvitationIsCheckedAgainstTheInventory(t *testing.T) {
	const text = `cluster: {name: planet}
sites:
  - {name: kyoto, prefixes: [192.168.20.0/24], gateways: [gw20]}
  - {name: routed, prefixes: [192.168.30.0/24], mesh: none}
  - {name: lagos, mesh: node}
hosts:
  - {name: gw20, site: kyoto, nodeIP: 192.168.20.1, roles: [gateway]}
  - {name: master01, site: kyoto, nodeIP: 192.168.20.101, roles: [control-plane]}
`
	inv, err := inventory.Parse("cluster.yaml", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for _, tt := range []struct {
		change func(*inviting)
		want   string // in the error; empty: none
	}{
		{func(*inviting) {}, ""},
		{func(i *inviting) { i.site, i.address = "lagos", netip.Addr{} }, ""},
		{func(i *inviting) { i.site = "lagos" }, "gets its address from the mesh"},
		{func(i *inviting) { i.site = "routed" }, "has no gateway with meshd"},
		{func(i *inviting) { i.site = "kioto" }, `no site "kioto"`},
		{func(i *inviting) { i.address = netip.Addr{} }, "want the server's address"},
		{func(i *inviting) { i.address = netip.MustParseAddr("192.168.30.57") }, "want the server's address"},
		{func(i *inviting) { i.address = netip.MustParseAddr("192.168.20.255") }, "want the server's address"},
		{func(i *inviting) { i.address = netip.MustParseAddr("192.168.20.1") }, "that of the host gw20"},
		{func(i *inviting) { i.name = "master01" }, "is a host of the inventory"},
		{func(i *inviting) { i.name = "Lab 7" }, "lower-case letters"},
		{func(i *inviting) { i.ttl = 0 }, "--ttl"},
		{func(i *inviting) { i.ttl = 31 * 24 * time.Hour }, "--ttl"},
		{func(i *inviting) { i.out = dir }, "exists already"},
	} {
		i := inviting{name: "lab7", site: "kyoto", address: netip.MustParseAddr("192.168.20.57"), ttl: time.Hour, out: filepath.Join(dir, "new")}
		tt.change(&i)
		if err := i.check(inv); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: error %v, want %q", i, err, tt.want)
		}
	}
}
