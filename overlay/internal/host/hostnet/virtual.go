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
	// VirtualCable is one end of a veth pair. Its peer is in a container, or in a LAN if this host is a container itself.
	VirtualCable
)

// virtualOf classifies the interface with a name and a kind.
func virtualOf(name string, k kind, all []kind) Virtual {
	local := func(port kind) bool {
		return port.master == k.index && slices.Contains([]string{"veth", "netkit", "tuntap", "tun", "dummy"}, port.name)
	}
	external := func(port kind) bool { // VXLAN joins the container bridges of several hosts
		return port.master == k.index && !local(port) && (port.name != "vxlan" || !slices.ContainsFunc(all, local))
	}
	switch {
	case k.master != 0:
	case k.name == "bridge" && !slices.ContainsFunc(all, external), k.name == "veth" && strings.HasPrefix(name, "ve-"):
		return VirtualNetwork
	case k.name == "veth", k.name == "netkit":
		return VirtualCable
	}
	return NotVirtual
}
