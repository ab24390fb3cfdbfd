package hostnet

import (
	"cmp"
	"slices"
)

// Reach classifies the network behind an interface by the interface's kind. A lower value is more
// likely to be reachable from outside.
type Reach uint8

// The kinds of networks behind an interface.
const (
	// ReachWire is a network card, or an interface on top of network cards: a VLAN, a bond, a
	// dial-up line, or a bridge with such a port.
	ReachWire Reach = iota
	// ReachTunnel is a tunnel through other networks, such as a VPN.
	ReachTunnel
	// ReachInside is a network within this host, for its containers and virtual
	// machines, or a network in a VRF.
	ReachInside
)

// reaches classifies the kinds of interfaces, as `ip -d link` names them. A kind that is not listed is ReachWire.
// The list includes the interfaces of Docker, Podman, libvirt, LXD and Kubernetes networks: bridges, VXLANs, and
// dummies that hold the addresses of services.
var reaches = map[string]Reach{
	"tuntap": ReachTunnel, "tun": ReachTunnel, "wireguard": ReachTunnel, "gre": ReachTunnel, "gretap": ReachTunnel,
	"ip6gre": ReachTunnel, "ip6gretap": ReachTunnel, "sit": ReachTunnel, "ip6tnl": ReachTunnel, "vti": ReachTunnel,
	"vti6": ReachTunnel, "xfrm": ReachTunnel, "l2tp": ReachTunnel,

	"bridge": ReachInside, "vxlan": ReachInside, "geneve": ReachInside, "ipip": ReachInside, "dummy": ReachInside,
	"ifb": ReachInside, "vrf": ReachInside, "openvswitch": ReachInside, "netkit": ReachInside, "nlmon": ReachInside,
}

// kind has the attributes by which an interface is classified.
type kind struct {
	linkType string // such as "bridge"; "device" is a network card
	index    int
	master   int // the index of the bridge, bond or VRF that the interface belongs to; 0 if there is none
}

// reachesOf classifies all interfaces of a host. The results are in the order of all.
func reachesOf(all []kind) []Reach {
	isVRF := make(map[int]bool)        // by interface index
	hasWiredPort := make(map[int]bool) // by interface index
	for _, k := range all {
		switch {
		case k.linkType == "vrf":
			isVRF[k.index] = true
		case k.master != 0 && k.linkType != "veth" && reaches[k.linkType] == ReachWire:
			hasWiredPort[k.master] = true // the ports of containers and virtual machines, veth and tap, do not count
		}
	}
	out := make([]Reach, len(all))
	for n, k := range all {
		switch {
		case isVRF[k.master]:
			out[n] = ReachInside // routes and sockets outside of the VRF do not see the interface
		case k.linkType == "bridge" && hasWiredPort[k.index]:
			out[n] = ReachWire
		default:
			out[n] = reaches[k.linkType]
		}
	}
	return out
}

// byReach returns a copy of list in a stable order by Reach, so that the interfaces most likely reachable from outside come first.
func byReach(list []Interface) []Interface {
	sorted := slices.Clone(list)
	slices.SortStableFunc(sorted, func(a, b Interface) int { return cmp.Compare(a.Reach, b.Reach) })
	return sorted
}
