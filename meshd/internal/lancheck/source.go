package lancheck

import (
	"fmt"
	"net/netip"
	"slices"
)

// SourceWarnings returns a warning if this host has neither an address in nor a route to any of the announced IPv4
// prefixes. Release 0.3.0 took the first address of such a prefix, and later releases do not
// (docs/reference/routing.md#the-gateways-own-source-address).
func SourceWarnings(announced []netip.Prefix, mesh string) []string {
	assigned := connectedNetworks("") // a member with an address from a pool has that address on the mesh's interface
	isOnMeshInterface := func(p netip.Prefix) bool {
		return p.IsSingleIP() && slices.Contains(assigned, network{prefix: p, device: mesh})
	}
	unrouted := slices.DeleteFunc(unroutedOf(announced, connectedNetworks(mesh), mesh), isOnMeshInterface)
	return sourceWarnings(announced, unrouted)
}

// sourceWarnings returns the warning unless meshd may find its own source address in one of the announced IPv4 prefixes.
// unrouted are the prefixes for which the host has neither an address nor a route.
func sourceWarnings(announced, unrouted []netip.Prefix) []string {
	ipv4 := slices.DeleteFunc(slices.Clone(announced), func(p netip.Prefix) bool { return !p.Addr().Is4() })
	mayHaveSource := func(p netip.Prefix) bool {
		// Behind a default route, meshd uses the first address of a prefix only if that address ends in .0.0.
		endsInZeros := netip.PrefixFrom(p.Addr(), 16).Masked().Addr() == p.Addr()
		canUseFirstAddress := endsInZeros && p.Bits() < 31
		return canUseFirstAddress || !slices.Contains(unrouted, p)
	}
	if len(ipv4) == 0 || slices.ContainsFunc(ipv4, mayHaveSource) {
		return nil
	}
	return []string{fmt.Sprintf("this host has no address in %v, which it announces. With this release, its programs and forwarded ports "+
		"need such an address to reach other sites. Add an unused address, also at boot: %s", ipv4[0], addAddress(ipv4[0]))}
}

// addAddress returns the command that gives a server without a LAN an address of p.
func addAddress(p netip.Prefix) string {
	addr := p.Addr()
	if !p.IsSingleIP() {
		addr = addr.Next()
	}
	return fmt.Sprintf("ip address add %v/%d dev lo", addr, addr.BitLen())
}
