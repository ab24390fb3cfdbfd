package cluster

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestTenantsGetAnAddressThatWorksOutsideTheNodes(t *testing.T) {
	inv := &inventory.Inventory{Hosts: []inventory.Host{{NodeIP: netip.MustParseAddr("fd00::1"), Roles: []inventory.Role{inventory.ControlPlane}}}}
	check := func(want string) {
		t.Helper()
		if got, err := (certs.KubeconfigOptions{Server: outsideServer(inv), TTL: certs.MinTTL}).Check(inv); got != want {
			t.Errorf("got %s, %v; want %s", got, err, want)
		}
	}
	check("[fd00::1]:6443")
	inv.Cluster.ExternalNames = []string{"planet.example.org"}
	check("planet.example.org:6443")
	inv.Hosts = append(inv.Hosts, inventory.Host{NodeIP: netip.MustParseAddr("fd00::2"), Roles: []inventory.Role{inventory.LoadBalancer}})
	check("planet.example.org:7443")
	inv.Cluster.ExternalNames = nil
	check("[fd00::2]:7443")
}
