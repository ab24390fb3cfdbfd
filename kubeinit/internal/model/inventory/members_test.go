package inventory

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// single has a site with a gateway, and machines at two clouds.
const single = `cluster: {name: lab, podSupernet: 10.128.0.0/14}
sites:
- {name: office, prefixes: [192.168.10.0/24], gateways: [g]}
- {name: fra, mesh: node}
- {name: nyc, mesh: node}
hosts:
- {name: g, site: office, nodeIP: 192.168.10.1, roles: [gateway]}
- {name: m1, site: office, nodeIP: 192.168.10.101, roles: [control-plane]}
- {name: a, site: fra, nodeIP: 10.77.0.1, roles: [worker], ssh: {address: 203.0.113.10}}
- {name: b, site: nyc, nodeIP: 10.77.0.2, roles: [worker], ssh: {address: b.example.org}}
- {name: c, site: nyc, nodeIP: 10.77.0.3, roles: [worker], ssh: {address: 198.51.100.9}}
`

func TestHostsWithoutAGatewayAreMembersThemselves(t *testing.T) {
	inv := mustParse(t, single)
	for range 2 { // Validate fills again
		s := inv.Site("nyc")
		want := []netip.Prefix{netip.MustParsePrefix("10.77.0.2/32"), netip.MustParsePrefix("10.77.0.3/32")}
		if diff := cmp.Diff(want, s.Prefixes, cmp.Comparer(func(a, b netip.Prefix) bool { return a == b })); diff != "" {
			t.Errorf("prefixes (-want +got):\n%s", diff)
		}
		if diff := cmp.Diff([]string{"b", "c"}, s.Gateways); diff != "" {
			t.Errorf("gateways (-want +got):\n%s", diff)
		}
		var members []string
		for _, h := range inv.Members() {
			members = append(members, h.Name)
		}
		if diff := cmp.Diff([]string{"a", "b", "c"}, members); diff != "" {
			t.Errorf("members (-want +got):\n%s", diff)
		}
		if err := inv.Validate(); err != nil {
			t.Error(err)
		}
	}
}

func TestMembersThatCannotBe(t *testing.T) {
	for _, tt := range []struct{ name, old, text, want string }{
		{"prefixes", "name: fra, ", "name: fra, prefixes: [10.77.0.0/24], ", "f:4: sites[1].prefixes: site fra has mesh: node, so each of its hosts is in the mesh by its nodeIP alone; want no prefixes, or mesh: meshd"},
		{"gateways", "name: fra, ", "name: fra, gateways: [a], ", "f:4: sites[1].gateways: site fra has mesh: node, so each of its hosts is in the mesh by its nodeIP alone; want no gateways, or mesh: meshd"},
		{"role", "10.77.0.1, roles: [worker]", "10.77.0.1, roles: [worker, gateway]", "f:9: hosts[2].roles: site fra has mesh: node, and no gateway: a is a member of the mesh without that role; want the other roles"},
		{
			"no SSH address", ", ssh: {address: 203.0.113.10}", "",
			`f:9: hosts[2]: a gets 10.77.0.1 from the mesh, but must be reachable before it joins; want "ssh: {address: ADDRESS}" with an address that it already has; nodeIP can be any unused address`,
		},
		{
			"SSH through the mesh", "203.0.113.10", "10.77.0.1",
			`f:9: hosts[2].ssh.address: a gets 10.77.0.1 from the mesh, but must be reachable before it joins; want "ssh: {address: ADDRESS}" with an address that it already has; nodeIP can be any unused address`,
		},
		{"address of a LAN", "10.77.0.1,", "192.168.10.7,", "f:3: sites[0].prefixes[0]: 192.168.10.0/24 overlaps 192.168.10.7/32, the address of a in line 9; want prefixes that share no address"},
		{
			"address among pods", "10.77.0.1,", "10.129.0.1,",
			"f:9: hosts[2].nodeIP: 10.129.0.1/32 overlaps 10.128.0.0/14, podSupernet in line 1; want prefixes that share no address",
		},
		{"address twice", "10.77.0.2,", "10.77.0.1,", "f:10: hosts[3].nodeIP: 10.77.0.1/32 overlaps 10.77.0.1/32, the address of a in line 9; want prefixes that share no address"},
		{"another site without prefixes", "prefixes: [192.168.10.0/24], ", "", "f:3: sites[0]: has no prefixes; want the prefixes of its LANs, such as [192.168.10.0/24]"},
		{"mistyped", "name: fra, mesh: node", "name: fra, mesh: nodes", `f:4: sites[1].mesh: "nodes"; want node`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Parse("f", []byte(strings.Replace(single, tt.old, tt.text, 1)))
			if err == nil {
				t.Fatal("no fault")
			}
			if diff := cmp.Diff(tt.want, err.Error()); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

func TestExposeRefusesWhatItCannotOpen(t *testing.T) {
	for _, value := range []string{"[etcd]", "[api, api]", "api", "null"} {
		_, err := Parse("cluster.yaml", []byte(strings.Replace(single, "name: lab", "name: lab, expose: "+value, 1)))
		if err == nil || !strings.Contains(err.Error(), "cluster.expose") {
			t.Errorf("expose: %s: got %v, want an error about the key", value, err)
		}
	}
}
