package lancheck

import (
	"fmt"
	"iter"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// This file has warnings for the time before an upgrade. Each names traffic that the running gateway forwards, and that
// this release may drop after the restart.

// PartlyRoutedWarnings names the announced prefixes that no single route of this host covers. For example, the gateway
// announces 10.1.0.0/16 and is connected only to 10.1.1.0/24. A gateway up to 0.5.0 sent the packets for the rest of the
// prefix to its uplink, by the default route. This release drops them, unless the default router is part of the site.
//
// A host without a LAN interface gets no warning, because such a gateway is in the same network as its router.
func PartlyRoutedWarnings(announced []netip.Prefix, mesh string) []string {
	uplinks := uplinkDevices()
	if len(uplinks) == 0 {
		return nil
	}
	hasLANInterface := mayHaveLAN(announced, uplinks, slices.Values(connectedNetworks(mesh)), hostRoutes(mesh)) || hasSpareCard(uplinks)
	if !hasLANInterface {
		return nil
	}
	partly := slices.Clone(announced)
	for n := range hostRoutes(mesh) {
		isCovered := func(p netip.Prefix) bool { return n.prefix.Bits() <= p.Bits() && n.prefix.Overlaps(p) }
		partly = slices.DeleteFunc(partly, isCovered)
	}
	if len(partly) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("after the restart, packets from other sites for the parts of %s that have no route here are dropped, "+
		"unless the default router has an address of this site; if hosts of these prefixes are behind the default route, add a route for them", join(partly))}
}

// mayHaveLAN reports whether an interface other than an uplink has an address in an announced prefix, or a route to a part of one.
func mayHaveLAN(announced []netip.Prefix, uplinks []string, tables ...iter.Seq[network]) bool {
	for _, table := range tables {
		for n := range table {
			if !n.reject && !slices.Contains(uplinks, n.device) && slices.ContainsFunc(announced, n.prefix.Overlaps) {
				return true
			}
		}
	}
	return false
}

// hasSpareCard reports whether a network card has a link and no address. The gateway may take that card for its LAN.
func hasSpareCard(uplinks []string) bool {
	interfaces, _ := net.Interfaces() // without them there is nothing to warn of
	return slices.ContainsFunc(interfaces, func(i net.Interface) bool {
		if i.Flags&net.FlagRunning == 0 || i.Flags&net.FlagLoopback != 0 || slices.Contains(uplinks, i.Name) {
			return false
		}
		addrs, _ := i.Addrs() // an error counts as no address
		hasAddress := slices.ContainsFunc(addrs, func(a net.Addr) bool {
			p, err := netip.ParsePrefix(a.String())
			return err == nil && p.Addr().IsGlobalUnicast()
		})
		// A port of a bridge or a bond has no address either, but is not spare.
		return !hasAddress && !isPort(i.Index) && (isVethCard(i.Name) || slices.Contains(cardKinds, linkKind(i.Index)))
	})
}

// cardKinds are the kinds of network cards and of the interfaces that are built on cards, as ip -d link names them.
var cardKinds = []string{"device", "vlan", "bond", "bridge", "macvlan"}

// NestedLANWarnings is for a gateway that runs in a container, where veth interfaces stand in for network cards. It names
// the unannounced networks on those interfaces. A gateway up to 0.4.0 took such a network for the network of its own
// containers, and let its packets enter the mesh. This release does that only for real containers of this host.
func NestedLANWarnings(announced []netip.Prefix, mesh string) []string {
	uplinks := uplinkDevices()
	var nested []netip.Prefix
	for _, n := range connectedNetworks(mesh) {
		if isVethCard(n.device) && !slices.Contains(uplinks, n.device) && !slices.ContainsFunc(announced, n.prefix.Overlaps) {
			nested = append(nested, n.prefix)
		}
	}
	if len(nested) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("after the restart, the unannounced networks %s enter the mesh only if they are containers of this host; "+
		"to keep a masqueraded LAN in the mesh, announce it, or add a NAT rule that names %s (docs/routing.md#which-sources-enter-the-mesh)", join(nested), mesh)}
}

func join(prefixes []netip.Prefix) string {
	var texts []string
	for _, p := range prefixes {
		texts = append(texts, p.String())
	}
	return strings.Join(texts, ", ")
}

// uplinkDevices returns the interfaces with a default route.
func uplinkDevices() (devices []string) {
	// routesOf never yields a default route. So onlyDefault wraps the parser of a line and collects those routes itself.
	// It then rejects every line, and routesOf never calls its nil yield function.
	onlyDefault := func(read func([]string) (network, bool)) func([]string) (network, bool) {
		return func(fields []string) (network, bool) {
			if n, ok := read(fields); ok && n.prefix.Bits() == 0 && !n.reject {
				devices = append(devices, n.device)
			}
			return network{}, false
		}
	}
	routesOf("/proc/net/route", onlyDefault(route4), "", nil)
	routesOf("/proc/net/ipv6_route", onlyDefault(route6), "", nil)
	return devices
}

// isVethCard reports whether an interface is a veth with the name of a network card, as a container has it.
func isVethCard(device string) bool {
	i, err := net.InterfaceByName(device)
	return err == nil && strings.HasPrefix(device, "eth") && linkKind(i.Index) == "veth"
}
