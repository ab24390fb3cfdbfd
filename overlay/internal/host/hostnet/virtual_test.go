package hostnet

import "testing"

func TestOnlyNetworksThatEndOnThisHostAreVirtual(t *testing.T) {
	all := []kind{{"bridge", 1, 0}, {"veth", 2, 1}, {"tuntap", 3, 1}, {"bridge", 4, 0}, {"vlan", 5, 4}, {"bridge", 6, 0}, {"vxlan", 7, 6}, {"veth", 8, 0}, {"wireguard", 9, 0}}
	all = append(all, kind{"bridge", 10, 0}, kind{"vxlan", 11, 10}, kind{"veth", 12, 10})
	want := map[int]Virtual{1: VirtualNetwork, 8: VirtualCable, 10: VirtualNetwork}
	for _, k := range all {
		if got := virtualOf("link0", k, all); got != want[k.index] {
			t.Errorf("%+v: got %d, want %d", k, got, want[k.index])
		}
	}
}
