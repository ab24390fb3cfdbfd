package hostnet

import (
	"net/netip"
	"slices"
	"testing"
)

func TestReachOfInterfaces(t *testing.T) {
	all := []kind{
		{linkType: "device", index: 1},              // eth0
		{linkType: "bridge", index: 2},              // docker0
		{linkType: "veth", index: 3, master: 2},     // of a container
		{linkType: "bridge", index: 4},              // vmbr0 of a hypervisor, with its card
		{linkType: "device", index: 5, master: 4},   // that card
		{linkType: "tun", index: 6, master: 4},      // of a virtual machine
		{linkType: "bridge", index: 7},              // virbr0 with a machine
		{linkType: "tun", index: 8, master: 7},      // that machine's tap
		{linkType: "vlan", index: 9},                // eth0.10
		{linkType: "ppp", index: 10},                // dialled line
		{linkType: "veth", index: 11},               // eth0 of a container that is the gateway
		{linkType: "wireguard", index: 12},          // VPN
		{linkType: "vxlan", index: 13},              // flannel.1
		{linkType: "dummy", index: 14},              // kube-ipvs0
		{linkType: "vrf", index: 15},                // a VRF
		{linkType: "device", index: 16, master: 15}, // its card
	}
	want := []Reach{
		ReachWire, ReachInside, ReachWire, ReachWire, ReachWire, ReachTunnel, ReachInside, ReachTunnel, ReachWire, ReachWire,
		ReachWire, ReachTunnel, ReachInside, ReachInside, ReachInside, ReachInside,
	}
	for n, got := range reachesOf(all) {
		if got != want[n] {
			t.Errorf("reach of %+v is %d, want %d", all[n], got, want[n])
		}
	}
}

func TestCandidatesOfContainersComeLast(t *testing.T) {
	var f Facts
	for n, i := range []struct {
		addr  string
		reach Reach
	}{{"172.17.0.1/16", ReachInside}, {"10.8.0.2/24", ReachTunnel}, {"172.18.0.1/16", ReachInside}, {"10.4.0.3/24", ReachWire}} {
		f.Interfaces = append(f.Interfaces, Interface{
			Index: n + 1, Up: true, Reach: i.reach, Addresses: []Address{{Prefix: netip.MustParsePrefix(i.addr)}},
		})
	}
	var got []string
	for _, a := range f.Candidates() {
		got = append(got, a.String())
	}
	if want := []string{"10.4.0.3", "10.8.0.2", "172.17.0.1", "172.18.0.1"}; !slices.Equal(got, want) {
		t.Errorf("candidates %v, want %v", got, want)
	}
}
