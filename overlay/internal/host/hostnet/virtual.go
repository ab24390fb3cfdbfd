package hostnet

import (
	"slices"
	"strings"
)

// Virtual says whether an interface leads to containers or virtual machines of this host.
type Virtual uint8

// The classes of interfaces.
const (
	// NotVirtual is an interface that may lead to other machines, or that is a port of another interface.
	NotVirtual Virtual = iota
	// VirtualNetwork is a bridge with local ports and no physical port, or the interface of a systemd-nspawn container.
	VirtualNetwork
	// VirtualCable is one end of a veth pair on a host with a network card. Its peer is in a container.
	VirtualCable
	// VirtualNested is one end of a veth pair on a host without a network card, which is a container itself. Its peer is
	// in a LAN, or in a nested container.
	VirtualNested
)

// virtualsOf classifies all interfaces of a host. names has their names by index.
func virtualsOf(names map[int]string, all []kind) (classes []Virtual) {
	const loopbackIndex = 1 // LOOPBACK_IFINDEX of include/net/flow.h
	isContainer := !slices.ContainsFunc(all, func(k kind) bool { return k.linkType == card && k.index != loopbackIndex })
	all = withCards(names, all)
	for _, k := range all {
		class := virtualOf(names[k.index], k, all)
		if class == VirtualCable && isContainer {
			class = VirtualNested
		}
		classes = append(classes, class)
	}
	return classes
}

// card is the kind of a network card, and of the loopback interface.
const card = "device"

// withCards returns a copy of all in which each veth interface named eth* counts as a network card. Inside a container,
// such an interface takes the place of a network card.
func withCards(names map[int]string, all []kind) []kind {
	all = slices.Clone(all)
	for i, k := range all {
		if k.linkType == "veth" && strings.HasPrefix(names[k.index], "eth") { // the usual name of the end inside a container
			all[i].linkType = card
		}
	}
	return all
}

// virtualOf classifies the interface k, whose name is name. all are all interfaces of the host.
func virtualOf(name string, k kind, all []kind) Virtual {
	isLocalPort := func(port kind) bool {
		return port.master == k.index && slices.Contains([]string{"veth", "netkit", "tuntap", "tun", "dummy"}, port.linkType)
	}
	isExternalPort := func(port kind) bool {
		if port.master != k.index || isLocalPort(port) {
			return false
		}
		// A VXLAN port beside local ports only joins the container bridges of several hosts.
		joinsContainers := port.linkType == "vxlan" && slices.ContainsFunc(all, isLocalPort)
		return !joinsContainers
	}
	switch {
	case k.master != 0: // a port of another interface
		return NotVirtual
	case k.linkType == "bridge" && !slices.ContainsFunc(all, isExternalPort):
		return VirtualNetwork
	case k.linkType == "veth" && strings.HasPrefix(name, "ve-"): // the interface of a systemd-nspawn container
		return VirtualNetwork
	case k.linkType == "veth", k.linkType == "netkit":
		return VirtualCable
	}
	return NotVirtual
}
