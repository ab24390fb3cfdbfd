package cluster

import (
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestPathsAreRelativeToTheInventory(t *testing.T) {
	t.Chdir(t.TempDir())
	text := `cluster: {name: planet, source: bundle, bundle: b.tar, cni: {manifest: /etc/cni.yaml}}
sites: [{name: a, prefixes: [192.168.10.0/24], mesh: none}]
hosts: [{name: m, site: a, nodeIP: 192.168.10.1, roles: [control-plane]}]
`
	if err := errors.Join(os.Mkdir("sites", 0o700), os.WriteFile("sites/lab.yaml", []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
	inv, err := ReadInventory("sites/lab.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if c := inv.Cluster; c.Bundle != "sites/b.tar" || c.CNI.Manifest != "/etc/cni.yaml" {
		t.Errorf("bundle %s, manifest %s", c.Bundle, c.CNI.Manifest)
	}
}

func TestResetEndsWithLoadBalancersAndGateways(t *testing.T) {
	inv, err := ReadInventory("../../model/inventory/testdata/reference.yaml")
	if err != nil {
		t.Fatal(err)
	}
	want := [][]string{
		{"node01", "node02", "node03", "node04"}, {"master03"}, {"master02"}, {"master01"}, {"lb", "gw10", "gw20", "gw30"},
	}
	got := resetOrder(inv, nil)
	slices.Sort(got[len(got)-1])
	slices.Sort(want[len(want)-1])
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("groups: -want +got:\n%s", diff)
	}
	if diff := cmp.Diff([][]string{{"node02"}, {"master02"}}, resetOrder(inv, []string{"master02", "node02"})); diff != "" {
		t.Errorf("of two: -want +got:\n%s", diff)
	}
}
