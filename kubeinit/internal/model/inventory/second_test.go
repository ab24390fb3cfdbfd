package inventory

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

const dualStack = `cluster:
  name: planet
  podSupernet: [10.128.0.0/14, fd00:128::/48]
  serviceSubnet: [10.96.0.0/16, fd00:96::/112]
sites:
  - {name: a, prefixes: [192.168.10.0/24, "fd00:10::/64"], gateways: [g], podBlock: [10.128.0.0/20, "fd00:128::/60"]}
hosts:
  - {name: g, site: a, nodeIP: [192.168.10.1, "fd00:10::1"], roles: [gateway]}
  - {name: m, site: a, nodeIP: [192.168.10.2, "fd00:10::2"], roles: [control-plane, worker]}
`

func TestBothFamiliesOfAddresses(t *testing.T) {
	inv, err := Parse("cluster.yaml", []byte(dualStack))
	if err != nil {
		t.Fatal(err)
	}
	s := inv.Second()
	if s == nil {
		t.Fatal("there is no second family")
	}
	got := []string{
		inv.Cluster.PodSupernet.String(), s.Cluster.PodSupernet.String(), s.Cluster.ServiceSubnet.String(),
		s.Sites[0].PodBlock.String(), s.Sites[0].Prefixes[0].String(), s.Host("m").NodeIP.String(),
	}
	want := []string{"10.128.0.0/14", "fd00:128::/48", "fd00:96::/112", "fd00:128::/60", "fd00:10::/64", "fd00:10::2"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("both families (-want +got):\n%s", diff)
	}
	if s.Second() != nil {
		t.Error("the second family has a second one")
	}
	if inv.Host("m").NodeIP != netip.MustParseAddr("192.168.10.2") {
		t.Error("Second changes the inventory that it is called on")
	}
}

func TestBothFamiliesGoTogether(t *testing.T) {
	for name, tt := range map[string]struct{ old, new, want string }{
		"services of one":    {"[10.96.0.0/16, fd00:96::/112]", "10.96.0.0/16", "cluster.yaml:4: cluster.serviceSubnet: has only 10.96.0.0/16, but the cluster is dual-stack"},
		"one family twice":   {"fd00:128::/48]", "10.64.0.0/14]", "cluster.yaml:3: cluster.podSupernet: 10.128.0.0/14 and 10.64.0.0/14 are of one family"},
		"a node of one":      {`[192.168.10.2, "fd00:10::2"]`, "192.168.10.2", "cluster.yaml:9: hosts[1].nodeIP: has only 192.168.10.2"},
		"a LAN of one":       {`, "fd00:10::/64"`, "", "cluster.yaml:6: sites[0].prefixes: site a has no LAN of IPv6"},
		"an address twice":   {`"fd00:10::2"`, `"fd00:10::1"`, "cluster.yaml:9: hosts[1].nodeIP: fd00:10::1 is the address of g already, in line 8"},
		"an address outside": {`"fd00:10::2"`, `"fd00:11::2"`, "cluster.yaml:9: hosts[1].nodeIP: fd00:11::2 is in no prefix of site a"},
		"ranges that meet":   {"fd00:96::/112", "fd00:128::/112", "fd00:128::/112 overlaps fd00:128::/48"},
		"services too wide":  {"fd00:96::/112", "fd00:96::/64", "fd00:96::/64 is not a prefix that the API server accepts"},
		"a block elsewhere":  {`"fd00:128::/60"`, `"fd00:129::/60"`, "fd00:129::/60 is not inside podSupernet fd00:128::/48"},
		"three":              {"fd00:96::/112]", "fd00:96::/112, fd00:97::/112]", "cluster.serviceSubnet: 3 entries"},
		"none":               {"[10.96.0.0/16, fd00:96::/112]", "[]", "cluster.serviceSubnet: empty"},
	} {
		if _, err := Parse("cluster.yaml", []byte(strings.Replace(dualStack, tt.old, tt.new, 1))); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %s", name, err, tt.want)
		}
	}
}
