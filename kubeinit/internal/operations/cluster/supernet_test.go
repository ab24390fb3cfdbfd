package cluster

import (
	"context"
	"io"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestClusterKeepsItsPodRangeIfTheInventoryOmitsIt(t *testing.T) {
	const former = "10.128.0.0/14"
	decided := func(on *site) {
		on.inv.Cluster.PodSupernet = netip.MustParsePrefix(former)
		d := on.decide()
		text, err := d.Encode()
		if err != nil {
			t.Fatal(err)
		}
		on.write(kube.DecisionsFile, string(text), "m2")
	}
	for name, tt := range map[string]struct {
		prepare func(on *site)
		want    string
	}{
		"a new cluster":       {func(*site) {}, "10.64.0.0/14"},
		"an existing cluster": {decided, former},
		"lost decisions": {func(on *site) {
			on.write(kube.Dir+"/manifests/kube-controller-manager.yaml", "    - --cluster-cidr="+former+",fd00::/48\n", "m3")
		}, former},
		"the file names another range, which plan.Decide refuses": {func(on *site) {
			decided(on)
			text, _ := os.ReadFile(on.file) // the session reports an empty file
			named := strings.Replace(string(text), "name: planet", "name: planet, podSupernet: 172.20.0.0/14", 1)
			if err := os.WriteFile(on.file, []byte(named), 0o600); err != nil {
				t.Fatal(err)
			}
		}, "172.20.0.0/14"},
	} {
		on := newSite(t, "1.36")
		tt.prepare(on)
		want := func(where string, inv *inventory.Inventory) {
			if got := inv.Cluster.PodSupernet.String(); got != tt.want {
				t.Errorf("%s: %s has %s, want %s", name, where, got, tt.want)
			}
		}
		o := sessionConfig{file: on.file, selectHosts: func(context.Context, *session) error { return nil }}
		err := o.withSession(t.Context(), on.console(io.Discard), func(_ context.Context, s *session) error {
			want("the session", s.inv)
			return nil
		})
		inv, errRead := ReadInventory(on.file)
		if err != nil || errRead != nil {
			t.Fatal(name, err, errRead)
		}
		if err := FindPodSupernet(t.Context(), on.console(io.Discard), on.file, inv); err != nil {
			t.Fatal(name, err)
		}
		want("check --firewall", inv)
	}
}
