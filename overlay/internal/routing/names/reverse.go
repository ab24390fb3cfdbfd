package names

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// reverseName returns the name of an address below in-addr.arpa (RFC 1035) or ip6.arpa (RFC 3596).
func reverseName(a netip.Addr) string {
	name, _ := dns.ReverseAddr(a.String()) // fails only for what is no address
	return name
}

// parseReverse is the inverse of reverseName.
func parseReverse(name string) (netip.Addr, bool) {
	var b []byte
	if digits, ok := strings.CutSuffix(name, ".in-addr.arpa."); ok {
		for _, octet := range slices.Backward(strings.Split(digits, ".")) {
			n, _ := strconv.ParseUint(octet, 10, 8)
			b = append(b, byte(n))
		}
	} else if digits, ok := strings.CutSuffix(name, ".ip6.arpa."); ok && len(digits) == 63 {
		for i := 62; i > 0; i -= 4 {
			n, _ := strconv.ParseUint(digits[i:i+1]+digits[i-2:i-1], 16, 8)
			b = append(b, byte(n))
		}
	}
	a, ok := netip.AddrFromSlice(b)
	return a, ok && reverseName(a) == name // which refuses all that did not parse
}

// ReverseZones returns the reverse zones of the overlay addresses and of the other sites' prefixes, up to a limit.
func (s *Service) ReverseZones(limit int) (zones []string) {
	for _, p := range append([]netip.Prefix{s.cfg.Self.Block}, cidr.Normalize(s.cfg.Routes.Routes())...) {
		if more := reverseZones(p); len(zones)+len(more) <= limit {
			zones = append(zones, more...)
		}
	}
	return zones
}

// reverseZones returns the zones that cover exactly p, without the final dot. A label is 8 bits of IPv4 or 4 of IPv6.
func reverseZones(p netip.Prefix) (zones []string) {
	step := 4
	if p.Addr().Is4() {
		step = 8
	}
	bits := max((p.Bits()+step-1)/step*step, step)
	for n := range 1 << (bits - p.Bits()) {
		b := p.Addr().AsSlice()
		b[(bits-1)/8] |= byte(n << (-bits & 7))
		a, _ := netip.AddrFromSlice(b)
		zones = append(zones, strings.Join(dns.SplitDomainName(reverseName(a))[(a.BitLen()-bits)/step:], "."))
	}
	return zones
}
