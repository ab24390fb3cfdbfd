package cluster

import (
	"io"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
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
		change func(*Invite)
		want   string // in the error; empty: none
	}{
		{func(*Invite) {}, ""},
		{func(i *Invite) { i.Site, i.Address = "lagos", netip.Addr{} }, ""},
		{func(i *Invite) { i.Site = "lagos" }, "gets its address from the mesh"},
		{func(i *Invite) { i.Site = "routed" }, "has no gateway with meshd"},
		{func(i *Invite) { i.Site = "kioto" }, `no site "kioto"`},
		{func(i *Invite) { i.Address = netip.Addr{} }, "want the server's address"},
		{func(i *Invite) { i.Address = netip.MustParseAddr("192.168.30.57") }, "want the server's address"},
		{func(i *Invite) { i.Address = netip.MustParseAddr("192.168.20.255") }, "want the server's address"},
		{func(i *Invite) { i.Address = netip.MustParseAddr("192.168.20.1") }, "that of the host gw20"},
		{func(i *Invite) { i.Name = "master01" }, "is a host of the inventory"},
		{func(i *Invite) { i.Name = "Lab 7" }, "lower-case letters"},
		{func(i *Invite) { i.TTL = 0 }, "--ttl"},
		{func(i *Invite) { i.TTL = 31 * 24 * time.Hour }, "--ttl"},
		{func(i *Invite) { i.Out = dir }, "exists already"},
	} {
		i := Invite{Name: "lab7", Site: "kyoto", Address: netip.MustParseAddr("192.168.20.57"), TTL: time.Hour, Out: filepath.Join(dir, "new")}
		tt.change(&i)
		if err := i.check(inv); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: error %v, want %q", i, err, tt.want)
		}
	}
}

func TestRevocationDoesNotWaitForNodesThatAreNotInstalled(t *testing.T) {
	on := newSite(t, "1.36")
	on.inv = withoutHosts(on.inv, []string{"n1"}) // the file still has n1
	writeDecisions(t, on, "m1", 1420)
	on.installed("m1")
	for _, f := range on.fakes {
		f.OnOutput("*", "")
		f.OnOutput("kubectl * -o json*", `{"items": []}`)
	}
	err := RevokeInvitation(t.Context(), on.console(io.Discard), Options{File: on.file}, "guest")
	if err == nil || !strings.Contains(err.Error(), "no invitation for guest") {
		t.Errorf("got %v, want the search for the invitation", err)
	}
}
