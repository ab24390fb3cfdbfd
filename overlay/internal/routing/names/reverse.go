package names

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// reverseName returns the name of an address below in-addr.arpa (RFC 1035) or ip6.arpa (RFC 3596).
func reverseName(a netip.Addr) string {
	name, _ := dns.ReverseAddr(a.String()) // fails only for what is no address
	return name
}

// labelBits returns how many bits of an address one label of its reverse name has.
func labelBits(a netip.Addr) int {
	if a.Is4() {
		return 8
	}
	return 4
}

// reversePrefixName returns the name of a prefix whose length is a multiple of labelBits.
func reversePrefixName(p netip.Prefix) string {
	name := reverseName(p.Addr())
	hostLabels := (p.Addr().BitLen() - p.Bits()) / labelBits(p.Addr())
	return name[dns.Split(name)[hostLabels]:]
}

// reverseApex returns the apex of the reverse zone for a prefix. A resolver may forward a zone of any length to the
// gateway, so every prefix is a zone of its own. Only a single address belongs to the zone one label above.
func reverseApex(p netip.Prefix) string {
	return reversePrefixName(netip.PrefixFrom(p.Addr(), min(p.Bits(), p.Addr().BitLen()-labelBits(p.Addr()))))
}

// parseReverse parses a name in lower case below in-addr.arpa or ip6.arpa. It returns the prefix that the trailing labels
// of the name stand for. exact is false if the name has further labels before those. For example, 2.1.10.in-addr.arpa.
// is exactly 10.1.2.0/24, and x.2.1.10.in-addr.arpa. lies within that prefix. The prefix is invalid for any other name.
func parseReverse(name string) (p netip.Prefix, exact bool) {
	b, base, step := make([]byte, 4), 10, 8 // the address, and the base and the bits of one label
	digits, ok := strings.CutSuffix(name, ".in-addr.arpa.")
	if !ok {
		b, base, step = make([]byte, 16), 16, 4
		digits, ok = strings.CutSuffix(name, ".ip6.arpa.")
		if !ok {
			return p, false
		}
	}
	labels := dns.SplitDomainName(digits)
	bits := 0
	for _, label := range slices.Backward(labels) {
		n, err := strconv.ParseUint(label, base, step)
		isCanonicalNumber := err == nil && strconv.FormatUint(n, base) == label
		if !isCanonicalNumber || bits == 8*len(b) {
			break
		}
		bits += step
		// -bits & 7 is the number of bits from the end of the prefix to the end of its byte. The last bit of n thus
		// becomes the last bit of the prefix.
		b[(bits-1)/8] |= byte(n << (-bits & 7))
	}
	if a, _ := netip.AddrFromSlice(b); bits > 0 && !a.Is4In6() {
		return netip.PrefixFrom(a, bits), bits == step*len(labels)
	}
	return p, false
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

// reverseZones returns the zones that cover exactly p, without the final dot. A zone ends at a label, so 10.1.2.0/23
// needs two zones: 2.1.10.in-addr.arpa and 3.1.10.in-addr.arpa.
func reverseZones(p netip.Prefix) (zones []string) {
	step := labelBits(p.Addr())
	bits := max((p.Bits()+step-1)/step*step, step) // the prefix length, rounded up to whole labels, and at least one label
	for n := range 1 << (bits - p.Bits()) {
		b := p.Addr().AsSlice()
		b[(bits-1)/8] |= byte(n << (-bits & 7)) // n fills the bits between the two prefix lengths.
		a, _ := netip.AddrFromSlice(b)
		zones = append(zones, strings.TrimSuffix(reversePrefixName(netip.PrefixFrom(a, bits)), "."))
	}
	return zones
}
