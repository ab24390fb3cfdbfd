package etcd

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestEtcdIsAskedWhereItListens(t *testing.T) {
	for address, want := range map[string]string{"192.168.10.101": "https://127.0.0.1:2379", "fd00:10::101": "https://[::1]:2379"} {
		inv := &inventory.Inventory{Hosts: []inventory.Host{{Name: "master01", NodeIP: netip.MustParseAddr(address), Roles: []inventory.Role{inventory.ControlPlane}}, {Name: "master02"}}}
		plane := kubetest.NewPlane(t, "master01")
		var asked []string
		plane.On("kubectl * exec etcd-master01 -- etcdctl * member list", func(_ context.Context, c hosttest.Call) hosttest.Result {
			asked = append(asked, c.Args...)
			return hosttest.Result{Stdout: "1e, started, master01, https://y:2380, https://y:2379, false\n1f, started, master02, https://x:2380, https://x:2379, false\n"}
		})
		plane.OnOutput("kubectl * exec etcd-master01 -- etcdctl * member remove 1f", "")
		plane.OnOutput("kubectl * delete node master02 *", "")
		if err := RemoveDead(t.Context(), inv, map[string]host.Host{"master01": plane}, []string{"master02"}); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(strings.Join(asked, " "), "--endpoints="+want+" ") {
			t.Errorf("%s: %q, want %s", address, asked, want)
		}
	}
}
