package hostnet

import (
	"cmp"
	"slices"
)

// Reach classifies the network behind an interface by the interface's kind. A lower value is more
// likely to be reachable from outside.
type Reach uint8

// What is behind interfaces.
const (
	// ReachWire is a network card, or what is made of some: a VLAN, a bond, a
	// dialled line, a bridge with one of these in it.
	ReachWire Reach = iota
	// ReachTunnel is a tunnel through other networks, such as a VPN.
	ReachTunnel
	// ReachInside is a network within this host, for its containers and virtual
	// machines, or one that is kept apart from the main routes.
	ReachInside
)

// reaches maps the kinds of interfaces, as `ip -d link` names them, that are no
// wire. What Docker, Podman, libvirt, LXD and the networks of Kubernetes make is
// among them: bridges, VXLANs, and dummies that hold addresses of services.
var reaches = map[string]Reach{
	"tuntap": ReachTunnel, "tun": ReachTunnel, "wireguard": ReachTunnel, "gre": ReachTunnel, "gretap": ReachTunnel,
	"ip6gre": ReachTunnel, "ip6gretap": ReachTunnel, "sit": ReachTunnel, "ip6tnl": ReachTunnel, "vti": ReachTunnel,
	"vti6": ReachTunnel, "xfrm": ReachTunnel, "l2tp": ReachTunnel,

	"bridge": ReachInside, "vxlan": ReachInside, "geneve": ReachInside, "ipip": ReachInside, "dummy": ReachInside,
	"ifb": ReachInside, "vrf": ReachInside, "openvswitch": ReachInside, "netkit": ReachInside, "nlmon": ReachInside,
}

// kind is what the kernel says of an interface besides its addresses.
type kind struct {
	name   string // such as bridge; "device" is a network card
	index  int
	master int // interface that it is a part of; 0: none
}

// reachesOf classifies all interfaces of a host.
func reachesOf(all []kind) []Reach {
	apart, wired := make(map[int]bool), make(map[int]bool)
	for _, k := range all {
		switch {
		case k.name == "vrf":
			apart[k.index] = true
		case k.master != 0 && k.name != "veth" && reaches[k.name] == ReachWire:
			wired[k.master] = true // containers and machines have a veth or a tap in the bridge
		}
	}
	out := make([]Reach, len(all))
	for n, k := range all {
		switch {
		case apart[k.master]:
			out[n] = ReachInside // routes and sockets outside of the VRF do not see it
		case k.name != "bridge" || !wired[k.index]:
			out[n] = reaches[k.name]
		}
	}
	return out
}

// byReach puts what is reached from outside first, and keeps the order otherwise.
func byReach(list []Interface) []Interface {
	sorted := slices.Clone(list)
	slices.SortStableFunc(sorted, func(a, b Interface) int { return cmp.Compare(a.Reach, b.Reach) })
	return sorted
}
