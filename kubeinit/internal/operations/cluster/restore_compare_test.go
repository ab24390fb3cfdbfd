package cluster

import (
	"fmt"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
)

func TestRestoreComparesTheSnapshotWithThePresent(t *testing.T) {
	then := etcd.Contents{Version: "1.35.2", Nodes: []string{"m1", "old"}, Namespaces: []string{"default", "tenant-gone", "tenant-kept"}}
	for name, tt := range map[string]struct {
		runs    string
		inPlace bool
		want    []string
	}{
		"same version":      {"r/kube-apiserver:v1.35.2", true, []string{"removed nodes: old\n", "work again: gone\n", "newer tenants: new\n", "stops: n1\n", "<nil>"}},
		"one upgrade ago":   {"r/kube-apiserver:v1.36.1", true, []string{"m1 runs Kubernetes 1.36.1, and the snapshot is of 1.35.2", "<nil>"}},
		"two upgrades ago":  {"r/kube-apiserver:v1.37.1", true, []string{"cannot read"}},
		"newer snapshot":    {"r/kube-apiserver:v1.34.4", true, []string{"cannot read"}},
		"upgraded workers":  {"v1.36.1", false, []string{"downgrade the kubelets of n1"}},
		"no control planes": {"v1.35.2", false, []string{"does not list: old\n", "of the snapshot: gone, kept\n", "<nil>"}},
	} {
		on := newSite(t, "1.35")
		for _, f := range on.fakes {
			f.OnOutput("kubectl *", "node/m1\nnode/n1\nnamespace/tenant-kept\nnamespace/tenant-new\n")
			f.OnOutput("sh -c * kubeinit-version", tt.runs+"\n")
		}
		if tt.inPlace {
			on.write(kube.AdminConf, "x", "m1")
		}
		var said strings.Builder
		s := &session{inv: on.inv, hosts: on.hosts, warn: func(text string) { fmt.Fprintln(&said, text) }}
		err := new(Restore).compareWithPresent(t.Context(), s, then, tt.inPlace)
		fmt.Fprint(&said, err)
		for _, want := range tt.want {
			if !strings.Contains(said.String(), want) {
				t.Errorf("%s: want %q in\n%s", name, want, &said)
			}
		}
	}
}

func TestSnapshotOfAnotherClusterIsRefused(t *testing.T) {
	on, ours := newSite(t, "1.35"), kubetest.NewCA(t).PEM()
	on.write(ownership.CAFile, string(ours), "m1")
	s := &session{inv: on.inv, hosts: on.hosts}
	for name, ca := range map[string][]byte{"ours": ours, "another cluster": kubetest.NewCA(t).PEM(), "not Kubernetes": nil} {
		if err := new(Restore).checkSnapshotCA(t.Context(), s, etcd.Contents{CA: ca}); (err == nil) != (name == "ours") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
