// Package lancheck finds announced prefixes that this host has no route to. Without the
// check, a gateway with a mistyped LAN prefix looks healthy although none of its hosts is
// reachable.
//
// In all functions, the parameter mesh is the name of the mesh's interface.
package lancheck

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"iter"
	"math/bits"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
)

// Warnings returns one warning if some of prefixes overlap neither a connected network nor
// a route of this host, and nil otherwise. The interface named mesh does not count.
// gateway is the name of this gateway, for the suggested command.
func Warnings(prefixes []netip.Prefix, mesh, gateway string) []string {
	connected := connectedNetworks(mesh)
	unrouted := unroutedOf(prefixes, connected, mesh)
	if len(unrouted) == 0 {
		return nil
	}
	return []string{warning(unrouted, connected, gateway)}
}

// unroutedOf returns the prefixes that overlap neither a connected network nor a route.
func unroutedOf(prefixes []netip.Prefix, connected []network, mesh string) []netip.Prefix {
	unrouted := without(prefixes, slices.Values(connected))
	if len(unrouted) == 0 {
		return nil
	}
	return without(unrouted, hostRoutes(mesh))
}

// warning returns the text of Warnings, which lists the possible causes with their fixes.
func warning(unrouted []netip.Prefix, connected []network, gateway string) string {
	var prefixes, networks []string
	for _, p := range unrouted {
		prefixes = append(prefixes, p.String())
	}
	for _, n := range connected {
		networks = append(networks, n.prefix.String()+" on "+n.device)
	}
	return fmt.Sprintf("no interface and no route of this machine leads to %s, which it announces: is it mistyped? It has %s. "+
		"If it lies behind the default router, add a route for it through that router. "+
		"If it lies behind an OpenVPN or WireGuard router, add that router to meshd.yaml. "+
		"A server without a LAN needs an address, also at boot: %s. "+
		"To have another prefix granted, run on an issuer: meshd grants add %s CIDR. "+
		`If it stands for a LAN that another site has too, put "map: {LAN_PREFIX: %s}" into meshd.yaml (docs/routing.md#overlapping-lans)`,
		strings.Join(prefixes, ", "), cmp.Or(strings.Join(networks, ", "), "no network at all"), addAddress(unrouted[0]), gateway, prefixes[0])
}

// addAddress returns the command that gives a server without a LAN an address of p.
func addAddress(p netip.Prefix) string {
	addr := p.Addr()
	if !p.IsSingleIP() {
		addr = addr.Next()
	}
	return fmt.Sprintf("ip address add %v/%d dev lo", addr, addr.BitLen())
}

// network is a connected network or the destination of a route.
type network struct {
	prefix netip.Prefix
	device string
	reject bool // an unreachable or prohibit route
}

// leadsTo reports whether n shows that this host has the prefix p, or a part of p. As a rule, any overlap counts.
// A reject route counts only if it lies within p, as when it reserves a range for future Kubernetes pods.
// A reject route with a shorter prefix is a catch-all, and says nothing about p.
func (n network) leadsTo(p netip.Prefix) bool {
	return n.prefix.Overlaps(p) && (!n.reject || n.prefix.Bits() >= p.Bits())
}

// connectedNetworks returns the networks and host addresses of all interfaces except the mesh's.
func connectedNetworks(mesh string) []network {
	var out []network
	interfaces, _ := net.Interfaces() // without them there is nothing to compare with
	for _, i := range interfaces {
		addrs, err := i.Addrs()
		if err != nil || i.Name == mesh {
			continue
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
				out = append(out, network{prefix: p.Masked(), device: i.Name})
			}
		}
	}
	return out
}

// hostRoutes yields the main routing table without default routes and without the routes of the mesh. It is
// an iterator because the table may have a million routes.
func hostRoutes(mesh string) iter.Seq[network] {
	return func(yield func(network) bool) {
		if routesOf("/proc/net/route", route4, mesh, yield) {
			routesOf("/proc/net/ipv6_route", route6, mesh, yield)
		}
	}
}

// routesOf yields the routes in a file of /proc/net. The function read parses one line. routesOf leaves out default routes,
// the routes of the mesh, and the routes on lo that do not reject. It reports whether yield wants more.
func routesOf(file string, read func(fields []string) (network, bool), mesh string, yield func(network) bool) bool {
	f, err := os.Open(file)
	if err != nil {
		return true // not Linux, or the protocol is disabled
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		n, ok := read(strings.Fields(lines.Text()))
		isLoopback := n.device == "lo" && !n.reject
		if !ok || n.device == mesh || isLoopback || n.prefix.Bits() <= 0 {
			continue
		}
		if !yield(n) {
			return false
		}
	}
	return true
}

// rtfReject is the flag of reject routes (RTF_REJECT, linux/route.h).
const rtfReject = 0x200

// route4 reads a line of /proc/net/route: device, destination, gateway, flags,
// references, uses, metric, mask (net/ipv4/fib_trie.c, fib_route_seq_show).
func route4(f []string) (network, bool) {
	if len(f) < 8 {
		return network{}, false
	}
	destination, err1 := strconv.ParseUint(f[1], 16, 32)
	flags, err2 := strconv.ParseUint(f[3], 16, 32)
	mask, err3 := strconv.ParseUint(f[7], 16, 32)
	if err1 != nil || err2 != nil || err3 != nil {
		return network{}, false
	}
	// The destination and the mask are in network byte order, and each is printed as a number in host byte order.
	var raw [4]byte
	binary.NativeEndian.PutUint32(raw[:], uint32(destination))
	return network{netip.PrefixFrom(netip.AddrFrom4(raw), bits.OnesCount64(mask)), f[0], flags&rtfReject != 0}, true
}

// route6 reads a line of /proc/net/ipv6_route: destination, its length, source,
// its length, next hop, metric, references, uses, flags, device (net/ipv6/route.c).
func route6(f []string) (network, bool) {
	if len(f) < 10 {
		return network{}, false
	}
	destination, err1 := hex.DecodeString(f[0])
	length, err2 := strconv.ParseUint(f[1], 16, 8)
	flags, err3 := strconv.ParseUint(f[8], 16, 32)
	addr, ok := netip.AddrFromSlice(destination)
	if err1 != nil || err2 != nil || err3 != nil || !ok || addr.IsLinkLocalUnicast() || addr.IsMulticast() {
		return network{}, false
	}
	return network{netip.PrefixFrom(addr, int(length)), f[9], flags&rtfReject != 0}, true
}

// without returns the prefixes to which no network in have leads; see leadsTo.
func without(prefixes []netip.Prefix, have iter.Seq[network]) []netip.Prefix {
	left := slices.Clone(prefixes)
	for n := range have {
		left = slices.DeleteFunc(left, n.leadsTo)
		if len(left) == 0 {
			break
		}
	}
	return left
}
