package hostnet

import (
	"slices"
	"testing"
)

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

func TestInterfacesOfAContainerDoNotLeadToItsOwnContainers(t *testing.T) {
	names := map[int]string{1: "lo", 2: "eth0", 3: "br-guest", 4: "eth1", 5: "docker0", 6: "veth1", 7: "guest0"}
	all := []kind{{"device", 1, 0}, {"veth", 2, 0}, {"bridge", 3, 0}, {"veth", 4, 3}, {"bridge", 5, 0}, {"veth", 6, 5}, {"veth", 7, 0}}
	want := []Virtual{4: VirtualNetwork, 6: VirtualNested}
	if got := virtualsOf(names, all); !slices.Equal(got, want) {
		t.Errorf("in a container: got %v, want %v", got, want)
	}
	all[1].linkType = "device"
	want[6] = VirtualCable
	if got := virtualsOf(names, all); !slices.Equal(got, want) {
		t.Errorf("with a network card: got %v, want %v", got, want)
	}
}
