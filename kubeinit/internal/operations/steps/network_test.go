package steps

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// TestSingleMachinesBesideGateways: each announces its own pods, and the nodes of sites
// with a gateway reach them through that.
func TestSingleMachinesBesideGateways(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) {
		i.Cluster.Endpoint = inventory.EndpointProxy
		i.Hosts = slices.DeleteFunc(i.Hosts, func(h inventory.Host) bool { return h.Name == "gw30" })
		site := i.Site("site30")
		site.Mesh, site.Gateways = inventory.MeshNode, nil
		for n, name := range []string{"node03", "node04"} {
			h := i.Host(name)
			h.NodeIP, h.SSH.Address = netip.AddrFrom4([4]byte{10, 77, 0, byte(3 + n)}), "203.0.113."+name[5:]
		}
		if err := i.Validate(); err != nil {
			t.Fatal(err)
		}
	})
	in.Mesh = &mesh.Config{Issuer: "gw10", Program: func(string) action.Content { return action.Content{} }}
	var got strings.Builder
	for _, s := range mustAll(t, in) {
		if strings.Contains(s.ID, "/node03/") && (s.Phase == phase.Mesh || s.Phase == phase.PodNet) {
			fmt.Fprintf(&got, "%s: %v\n", s.ID, s.Action)
		}
	}
	const want = `mesh/node03/program: file /usr/local/bin/meshd
mesh/node03/address.service: file /etc/systemd/system/kubeinit-address.service
mesh/node03/address: unit kubeinit-address.service
mesh/node03/meshd.service: file /etc/systemd/system/meshd.service
mesh/node03/killswitch.service: file /etc/systemd/system/meshd-killswitch.service
mesh/node03/membership: membership in the mesh
mesh/node03/meshd.yaml: endpoint and seeds in /etc/meshd/meshd.yaml
mesh/node03/killswitch: unit meshd-killswitch.service
mesh/node03/meshd: unit meshd.service
mesh/node03/grant: grant of 10.77.0.3/32
podnet/node03/grant: grant of 10.128.128.0/24
podnet/node03/routeset: route set kubeinit-planet of meshd
podnet/node03/podnet.routes: file /etc/kubeinit/podnet.routes
podnet/node03/podnet.nft: file /etc/kubeinit/podnet.nft
podnet/node03/podnet: file /etc/kubeinit/podnet
podnet/node03/kubeinit-podnet.service: file /etc/systemd/system/kubeinit-podnet.service
podnet/node03/kubeinit-podnet.timer: file /etc/systemd/system/kubeinit-podnet.timer
podnet/node03/up: pod network
podnet/node03/service: unit kubeinit-podnet.service
podnet/node03/10-planetmesh.conflist: file /etc/cni/net.d/10-planetmesh.conflist
podnet/node03/timer: unit kubeinit-podnet.timer
podnet/node03/testbed: no test bed on the node
`
	if diff := cmp.Diff(want, got.String()); diff != "" {
		t.Errorf("steps (-want +got):\n%s", diff)
	}
	n := podnet.NetworkOf(in.Inventory, in.Decisions)
	for node, want := range map[string][]string{
		"node03":   {"unreachable 10.128.0.0/14", "unreachable 10.128.128.0/24"},
		"master01": {"10.77.0.3/32 via 192.168.10.1", "10.77.0.4/32 via 192.168.10.1", "10.128.0.0/14 via 192.168.10.1"},
	} {
		files, err := podnet.Files(n, node)
		if err != nil {
			t.Fatal(err)
		}
		routes := string(files[0].Data)
		for _, w := range want {
			if !strings.Contains(routes, "route add "+w+" ") {
				t.Errorf("%s has no route %s in\n%s", node, w, routes)
			}
		}
		if node == "node03" && strings.Contains(routes, " via ") {
			t.Errorf("meshd makes the routes of %s:\n%s", node, routes)
		}
	}
}

func TestSiteBehindOpenVPNHasNoGatewayAndNoRouteSet(t *testing.T) {
	in := newInput(t, kubetest.BehindOpenVPN)
	var gateways []string
	for _, s := range mustAll(t, in) {
		if in.Inventory.Host(s.Host).Is(inventory.Gateway) {
			gateways = append(gateways, s.ID)
		}
	}
	want := []string{"mesh/gw10/meshd", "mesh/gw20/meshd", "podnet/gw10/grant", "podnet/gw10/routeset", "podnet/gw20/grant", "podnet/gw20/routeset", "podnet/gw10/grant-site30"}
	if diff := cmp.Diff(want, gateways); diff != "" {
		t.Errorf("steps of gateways: -want +got:\n%s", diff)
	}
}

func TestNodesBehindOpenVPNSendThroughTheirRouterWithTheMTUThatWasMeasured(t *testing.T) {
	in := newInput(t, kubetest.BehindOpenVPN)
	routes, err := podnet.Routes(podnet.NetworkOf(in.Inventory, in.Decisions), "node03")
	if err != nil {
		t.Fatal(err)
	}
	for _, prefix := range []string{"10.128.0.0/14", "192.168.10.0/24", "192.168.20.0/24"} {
		want := podnet.Route{Prefix: netip.MustParsePrefix(prefix), Via: netip.MustParseAddr("192.168.30.1"), MTU: 1420}
		if !slices.Contains(routes, want) {
			t.Errorf("no route %+v in %+v", want, routes)
		}
	}
}
