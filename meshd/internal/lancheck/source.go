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
	return sourceWarnings(announced, unroutedOf(announced, lans(mesh), mesh))
}

func sourceWarnings(announced, unrouted []netip.Prefix) []string {
	ipv4 := slices.DeleteFunc(slices.Clone(announced), func(p netip.Prefix) bool { return !p.Addr().Is4() })
	mayHaveSource := func(p netip.Prefix) bool {
		endsInZeros := netip.PrefixFrom(p.Addr(), 16).Masked().Addr() == p.Addr()
		return endsInZeros || p.IsSingleIP() || !slices.Contains(unrouted, p)
	}
	if len(ipv4) == 0 || slices.ContainsFunc(ipv4, mayHaveSource) {
		return nil
	}
	return []string{fmt.Sprintf("this host has no address in %v, which it announces. Since release 0.4.0, its programs and forwarded ports "+
		"need such an address to reach other sites. Add an unused address, also at boot: ip address add %v/32 dev lo", ipv4[0], ipv4[0].Addr().Next())}
}
